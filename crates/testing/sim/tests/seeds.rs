//! Seeds of the programs as they are: a few of each world, or hundreds with `SIMULATION_FULL=1`.
//!
//! `SIMULATION_SEED` is the first seed and `SIMULATION_COUNT` how many there are;
//! `SIMULATION_FAULTS` chooses `within`, `often` or `beyond`, `SIMULATION_WORLD` a directed world, and
//! `SIMULATION_LOG` prints what happened whether it failed or not.

mod search;

use std::env;

use infinicache_sim::{Directed, Faults, Outcome, RULES, Scenario, run};

use self::search::{chosen_faults, search, setting};

/// How many seeds a world gets unless `SIMULATION_COUNT` is set.
struct Seeds {
    short: u64,
    full: u64,
}

impl Seeds {
    fn count(&self) -> u64 {
        setting("SIMULATION_COUNT").unwrap_or(if is_full() { self.full } else { self.short })
    }
}

fn is_full() -> bool {
    env::var_os("SIMULATION_FULL").is_some()
}

/// Seeds of each kind of faults, with one proxy.
const SEEDS: Seeds = Seeds {
    short: 3,
    full: 200,
};

/// Seeds of each kind of faults, with replicas, a store or classes.
const REPLICA_SEEDS: Seeds = Seeds { short: 3, full: 40 };

/// Seeds of each directed world.
const DIRECTED_SEEDS: Seeds = Seeds { short: 1, full: 8 };

fn hold(faults: Faults) {
    if chosen_faults().is_some_and(|chosen| chosen != faults) {
        return;
    }
    let count = SEEDS.count();
    let sum = search_or_panic(count, &Scenario::random(faults));
    // One seed alone may be an unlucky one.
    assert!(
        count < 30 || (sum.acknowledged > count * 2 && sum.hits > count * 2),
        "{sum:?}"
    );
}

/// All that was counted. What happened in a seed that failed is printed.
fn search_or_panic(count: u64, scenario: &Scenario) -> Outcome {
    let first = setting("SIMULATION_SEED").unwrap_or(0);
    let (sum, failed) = search(first, count, scenario);
    let Scenario {
        faults,
        directed,
        replicas,
        ..
    } = scenario;
    println!("{faults:?} {directed:?} {replicas}: {sum:?}");
    let chosen = env::var("SIMULATION_LOG").is_ok().then_some(first);
    if let Some(seed) = failed.as_ref().map(|(seed, _)| *seed).or(chosen) {
        let outcome = run(&scenario.with_seed(seed).logged());
        println!("{}", outcome.log.join("\n"));
    }
    if let Some((seed, violations)) = failed {
        panic!("seed {seed} of {scenario:?}: {violations:#?}");
    }
    sum
}

#[test]
fn nothing_is_wrong_in_directed_worlds_and_they_reach_their_fail_points() {
    let chosen = env::var("SIMULATION_WORLD").ok();
    let count = DIRECTED_SEEDS.count();
    for world in Directed::ALL {
        if chosen.as_ref().is_none_or(|it| *it == format!("{world:?}")) {
            let sum = search_or_panic(count, &Scenario::directed(*world));
            let rules = RULES.iter().filter(|rule| rule.world == *world);
            let unreached: Vec<_> = rules
                .filter(|it| !sum.reached.contains_key(it.name))
                .collect();
            // A few seeds may all miss a fail point.
            assert!(
                count < DIRECTED_SEEDS.full || unreached.is_empty(),
                "{unreached:?}"
            );
        }
    }
}

#[test]
fn nothing_is_lost_or_wrong_within_the_tolerance() {
    hold(Faults::Within);
}

#[test]
fn nothing_is_wrong_when_faults_come_before_repair() {
    hold(Faults::Often);
}

#[test]
fn nothing_is_wrong_beyond_the_tolerance() {
    hold(Faults::Beyond);
}

/// Searches a kind of world under each kind of faults; `is_busy` says whether so many seeds did enough.
fn hold_all(world: impl Fn(Scenario) -> Scenario, is_busy: impl Fn(&Outcome, u64) -> bool) {
    let count = REPLICA_SEEDS.count();
    for faults in [Faults::Within, Faults::Often, Faults::Beyond] {
        if chosen_faults().is_none_or(|chosen| chosen == faults) {
            let sum = search_or_panic(count, &world(Scenario::random(faults)));
            assert!(count < 30 || is_busy(&sum, count), "{sum:?}");
        }
    }
}

fn moves_values(sum: &Outcome, count: u64) -> bool {
    sum.reached["restore_if_current"] > count / 8
}

#[test]
fn nothing_is_wrong_beside_other_proxies() {
    for replicas in [2, 3] {
        hold_all(
            |it| it.with_replicas(replicas),
            |sum, count| sum.acknowledged > count,
        );
    }
}

#[test]
fn nothing_is_wrong_with_a_backing_store() {
    for replicas in [1, 2] {
        hold_all(|it| it.with_replicas(replicas).with_store(), moves_values);
    }
}

#[test]
fn nothing_is_wrong_with_classes_of_nodes() {
    hold_all(Scenario::with_classes, moves_values);
}

#[test]
fn nothing_is_wrong_while_the_pool_grows_and_shrinks() {
    for replicas in [1, 2] {
        hold_all(|it| it.with_replicas(replicas).elastic(), moves_values);
    }
}

#[test]
fn nothing_is_wrong_with_classes_a_store_and_other_proxies() {
    hold_all(
        |it| it.with_classes().with_store().with_replicas(2),
        moves_values,
    );
}

#[test]
fn a_seed_gives_the_same_run_again() {
    // The last has both a store and classes.
    for first in if is_full() { 0..10 } else { 9..10 } {
        let mut runs = (first..100).step_by(10).map(|seed| {
            let mut scenario = Scenario::random(Faults::Beyond).with_seed(seed).logged();
            scenario.has_store = first >= 4;
            scenario.has_classes = first >= 8;
            (seed, run(&scenario), scenario)
        });
        let (seed, one, scenario) = runs
            .find(|(_, one, _)| one.log.len() > 500)
            .expect("enough happens in some world");
        let other = run(&scenario);
        let parts = one
            .log
            .iter()
            .zip(&other.log)
            .position(|(one, other)| one != other);
        if let Some(at) = parts {
            let (from, to) = (at.saturating_sub(5), at + 1);
            panic!(
                "seed {seed}: {:#?}\n{:#?}",
                &one.log[from..to],
                &other.log[from..to]
            );
        }
        assert_eq!(one.log.len(), other.log.len());
    }
}
