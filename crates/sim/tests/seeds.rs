//! Many seeds of the programs as they are.
//!
//! `SIMULATION_SEED` is the first seed and `SIMULATION_COUNT` how many there are;
//! `SIMULATION_FAULTS` chooses `within`, `often` or `beyond`, `SIMULATION_WORLD` a directed world, and
//! `SIMULATION_LOG` prints what happened whether it failed or not.

mod search;

use std::env;

use infinicache_sim::{Directed, Faults, Outcome, Scenario, run};

use self::search::{chosen_faults, search, setting};

/// Seeds of each kind of faults, unless the environment says otherwise.
const SEEDS: u64 = 200;

/// Seeds of each kind of faults and number of proxies beside each other.
const REPLICA_SEEDS: u64 = 40;

/// Seeds of each directed world.
const DIRECTED_SEEDS: u64 = 8;

fn hold(faults: Faults) {
    if chosen_faults().is_some_and(|chosen| chosen != faults) {
        return;
    }
    let count = setting("SIMULATION_COUNT").unwrap_or(SEEDS);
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
fn nothing_is_wrong_in_directed_worlds() {
    let chosen = env::var("SIMULATION_WORLD").ok();
    let count = setting("SIMULATION_COUNT").unwrap_or(DIRECTED_SEEDS);
    for world in Directed::ALL {
        if chosen.as_ref().is_none_or(|it| *it == format!("{world:?}")) {
            search_or_panic(count, &Scenario::directed(*world));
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
    let count = setting("SIMULATION_COUNT").unwrap_or(REPLICA_SEEDS);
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
fn nothing_is_wrong_with_classes_a_store_and_other_proxies() {
    hold_all(
        |it| it.with_classes().with_store().with_replicas(2),
        moves_values,
    );
}

#[test]
fn a_seed_gives_the_same_run_again() {
    for first in 0..10 {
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
