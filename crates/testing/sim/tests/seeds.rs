//! Simulates the unmodified programs: a few seeds per scenario, or hundreds with
//! `SIMULATION_FULL=1`.
//!
//! `SIMULATION_SEED` sets the first seed and `SIMULATION_COUNT` the number of seeds.
//! `SIMULATION_FAULTS` selects `within`, `often` or `beyond`, and `SIMULATION_WORLD` a directed
//! scenario. `SIMULATION_LOG` prints the log even if the run passes.

mod search;

use std::env;

use infinicache_sim::{Directed, Faults, Feature, Outcome, RULES, Saves, Scenario, run};
use infinicache_wire::LinkEncryption::{Off, Prefer, Require};

use self::search::{chosen_faults, search, setting};

/// Number of seeds per scenario, unless `SIMULATION_COUNT` is set.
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

/// Seeds per fault severity, with one proxy.
const SEEDS: Seeds = Seeds {
    short: 3,
    full: 200,
};

/// Seeds per fault severity, with replicas, a store or classes.
const REPLICA_SEEDS: Seeds = Seeds { short: 3, full: 40 };

/// Seeds per fault severity and number of replicas, with a gateway.
const GATEWAY_SEEDS: Seeds = Seeds { short: 1, full: 30 };

/// Seeds per kind of faults and number of replicas, with saves.
const SAVE_SEEDS: Seeds = Seeds { short: 1, full: 30 };

/// Seeds per kind of faults of disks. The first ones also run with the directed scenarios.
const DISK_SEEDS: Seeds = Seeds {
    short: 3,
    full: 100,
};

/// Seeds with random settings.
const SETTINGS_SEEDS: Seeds = Seeds {
    short: 12,
    full: 2_000,
};

/// Seeds per directed scenario. Some scenarios reach a fail point with only half of their seeds.
const DIRECTED_SEEDS: Seeds = Seeds { short: 1, full: 16 };

/// The kinds of requests in scenarios with a gateway.
const REQUEST_KINDS: [&str; 16] = [
    "put",
    "multipart",
    "copy",
    "if-match",
    "if-none-match",
    "get",
    "ranged get",
    "library get",
    "library put",
    "head",
    "list",
    "delete",
    "read pages",
    "read stored pages",
    "fetch pages",
    "discard pages",
];

fn check_random(faults: Faults) {
    if chosen_faults().is_some_and(|chosen| chosen != faults) {
        return;
    }
    let count = SEEDS.count();
    let sum = search_or_panic(count, &Scenario::random(faults));
    // Require progress only over many seeds, because a few may make none.
    assert!(
        count < 30 || (sum.acknowledged > count * 2 && sum.hits > count * 2),
        "{sum:?}"
    );
}

/// Runs `count` seeds and returns the summed counters. Prints the log and panics if one fails.
fn search_or_panic(count: u64, scenario: &Scenario) -> Outcome {
    search_from(first_seed(), count, scenario)
}

fn first_seed() -> u64 {
    setting("SIMULATION_SEED").unwrap_or(0)
}

fn search_from(first: u64, count: u64, scenario: &Scenario) -> Outcome {
    let (sum, failed) = search(first, count, scenario);
    let Scenario {
        faults,
        directed,
        replicas,
        ..
    } = scenario;
    println!("{faults:?} {directed:?} {replicas}, {count} seeds from {first}: {sum:?}");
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
fn directed_scenarios_pass_and_reach_their_fail_points() {
    let chosen = env::var("SIMULATION_WORLD").ok();
    let count = DIRECTED_SEEDS.count();
    for world in Directed::ALL {
        if chosen.as_ref().is_none_or(|it| *it == format!("{world:?}")) {
            let scenario = Scenario::directed(*world);
            let mut sum = search_or_panic(count, &scenario);
            // A few seeds may all miss a fail point, so only such a scenario gets more.
            let mut spare = count..DIRECTED_SEEDS.full;
            for rule in RULES.iter().filter(|rule| rule.world == *world) {
                while !sum.reached.contains_key(rule.name) {
                    let offset = spare
                        .next()
                        .unwrap_or_else(|| panic!("no seed reaches {rule:?}"));
                    sum.count(&search_from(first_seed() + offset, 1, &scenario));
                }
            }
        }
    }
}

#[test]
fn no_data_is_lost_within_the_fault_tolerance() {
    check_random(Faults::Within);
}

#[test]
fn consistent_when_faults_precede_repair() {
    check_random(Faults::Often);
}

#[test]
fn consistent_beyond_the_fault_tolerance() {
    check_random(Faults::Beyond);
}

#[test]
fn clients_use_tickets_and_batches_under_faults() {
    let mut sum = Outcome::default();
    let scenario = &Scenario::random(Faults::Often);
    for kind in ["ticket", "batch"] {
        let mut offsets = 0..REPLICA_SEEDS.full;
        while !sum.served.contains_key(kind) {
            let offset = offsets
                .next()
                .unwrap_or_else(|| panic!("no {kind}: {sum:?}"));
            sum.count(&search_from(first_seed() + offset, 1, scenario));
        }
    }
}

/// Runs a scenario under each fault severity. `is_busy` checks that the seeds made enough progress.
fn check_all_severities(
    world: impl Fn(Scenario) -> Scenario,
    is_busy: impl Fn(&Outcome, u64) -> bool,
) {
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
fn consistent_with_replicas() {
    for replicas in [2, 3] {
        check_all_severities(
            |it| it.with_replicas(replicas),
            |sum, count| sum.acknowledged > count,
        );
    }
}

#[test]
fn consistent_while_leaders_reach_half_of_the_nodes() {
    check_all_severities(Scenario::with_halves, |sum, count| {
        sum.unsafe_view_changes > count / 4
    });
}

#[test]
#[ignore = "slow unless optimized: `just test-full` runs it"]
fn consistent_while_followers_send_values_to_the_nodes() {
    check_all_severities(
        |it| it.with_replicas(3).with_follower_uploads(),
        |sum, count| sum.acknowledged > count,
    );
}

#[test]
fn consistent_with_a_backing_store() {
    for replicas in [1, 2] {
        check_all_severities(|it| it.with_replicas(replicas).with_store(), moves_values);
    }
}

#[test]
fn consistent_with_node_classes() {
    check_all_severities(Scenario::with_classes, moves_values);
}

#[test]
fn consistent_while_the_pool_grows_and_shrinks() {
    for replicas in [1, 2] {
        check_all_severities(|it| it.with_replicas(replicas).elastic(), moves_values);
    }
}

#[test]
#[ignore = "slow unless optimized: `just test-full` runs it"]
fn consistent_while_surviving_a_host() {
    let is_busy = |sum: &Outcome, count| sum.acknowledged > count;
    check_all_severities(|it| it.with_hosts().with_replicas(2), is_busy);
    check_all_severities(|it| it.with_hosts().with_classes(), is_busy);
}

#[test]
fn consistent_with_classes_store_and_replicas() {
    check_all_severities(
        |it| it.with_classes().with_store().with_replicas(2),
        moves_values,
    );
}

#[test]
fn attributes_belong_to_their_bytes() {
    check_all_severities(
        |it| it.with_attributes().with_replicas(2),
        |sum, count| sum.acknowledged > count,
    );
}

#[test]
fn attributes_move_with_their_bytes() {
    check_all_severities(
        |it| it.with_attributes().with_classes().with_store(),
        moves_values,
    );
}

/// Runs scenarios with a gateway, and checks that every kind of request has succeeded in some.
/// Returns the summed counters.
fn check_gateway(replicas: &[usize], world: impl Fn(Scenario) -> Scenario) -> Outcome {
    let (count, mut sum) = (GATEWAY_SEEDS.count(), Outcome::default());
    for faults in [Faults::Within, Faults::Often, Faults::Beyond] {
        if chosen_faults().is_none_or(|chosen| chosen == faults) {
            for replicas in replicas {
                let scenario = Scenario::random(faults).with_replicas(*replicas);
                sum.count(&search_or_panic(count, &world(scenario.with_gateway())));
            }
        }
    }
    let is_served = |kind| sum.served.contains_key(kind);
    assert!(
        count < GATEWAY_SEEDS.full || REQUEST_KINDS.into_iter().all(is_served),
        "{sum:?}"
    );
    sum
}

#[test]
fn s3_and_mirrors_are_consistent() {
    let sum = check_gateway(&[1, 2], |it| it);
    for kind in ["ticket", "lease of listed keys"] {
        assert!(
            GATEWAY_SEEDS.count() < GATEWAY_SEEDS.full || sum.served.contains_key(kind),
            "no {kind}: {sum:?}"
        );
    }
}

#[test]
#[ignore = "slow unless optimized: `just test-full` runs it"]
fn s3_and_mirrors_are_consistent_with_a_backing_store() {
    check_gateway(&[2], Scenario::with_store);
}

#[test]
#[ignore = "slow unless optimized: `just test-full` runs it"]
fn consistent_while_link_encryption_is_switched() {
    for modes in [[Off, Prefer], [Prefer, Require]] {
        check_gateway(&[2], |it| it.with_link_modes(modes));
    }
}

/// Runs scenarios with saves, and checks that each kind of request and of `events` has occurred.
/// Returns the summed counters.
fn check_saves(saves: Saves, faults: Faults, events: &[&str]) -> Outcome {
    let count = SAVE_SEEDS.count();
    let mut sum = Outcome::default();
    // Unoptimized, one seed takes several seconds.
    let fewest = if is_full() || setting("SIMULATION_COUNT").is_some() {
        1
    } else {
        2
    };
    for replicas in fewest..=2 {
        let scenario = Scenario::random(faults).with_replicas(replicas);
        sum.count(&search_or_panic(count, &scenario.with_saves(saves)));
    }
    assert!(sum.acknowledged > count, "{sum:?}");
    let writes = [
        "put",
        "library put",
        "multipart",
        "copy",
        "delete",
        "if-none-match",
        "write through",
    ];
    for kind in [&writes, &["get", "ranged get", "head", "list"][..], events].concat() {
        assert!(
            count < SAVE_SEEDS.full || sum.served.contains_key(kind),
            "no {kind}: {sum:?}"
        );
    }
    sum
}

#[test]
fn saves_never_fail_in_a_full_cache() {
    check_saves(Saves::Healthy, Faults::Within, &["read in an outage"]);
}

#[test]
fn saves_reach_a_failing_origin_in_order() {
    check_saves(Saves::FailingOrigin, Faults::Within, &["decision"]);
}

#[test]
fn saves_survive_nodes_hosts_and_leaders() {
    check_saves(Saves::FailingPool, Faults::Within, &["dead host"]);
}

#[test]
fn saves_that_are_lost_are_reported() {
    let mut sum = check_saves(
        Saves::FailingPool,
        Faults::Beyond,
        &["reported loss", "decision"],
    );
    // A run that loses nothing shows nothing, so the short form continues until one does.
    let scenario = Scenario::random(Faults::Beyond).with_saves(Saves::FailingPool);
    let mut spare = 0..SAVE_SEEDS.full;
    while !sum.served.contains_key("reported loss") {
        let offset = spare.next().expect("some seed loses a save");
        sum.count(&search_from(first_seed() + offset, 1, &scenario));
    }
}

#[test]
#[ignore = "slow unless optimized: `just test-full` runs it"]
fn full_and_damaged_disks_lose_only_what_is_reported() {
    let count = DISK_SEEDS.count();
    for (world, events) in [
        (
            Directed::FullDisks,
            &[
                "value on disk",
                "refused write",
                "replacement on a full disk",
            ][..],
        ),
        (
            Directed::DamagedDisks,
            &["lost value", "lost save", "read in an outage"],
        ),
    ] {
        let sum = search_or_panic(count, &Scenario::directed(world));
        for event in events {
            assert!(
                count < DISK_SEEDS.full || sum.served.contains_key(event),
                "no {event}: {sum:?}"
            );
        }
    }
}

#[test]
fn random_settings_keep_their_promises() {
    let count = SETTINGS_SEEDS.count();
    let sum = search_or_panic(count, &Scenario::directed(Directed::RandomSettings));
    if count >= SETTINGS_SEEDS.full {
        let features = Feature::ALL.len();
        assert_eq!(sum.pairs.len(), features * (features - 1) / 2, "{sum:?}");
        for event in [
            "eviction for an idle move",
            "preemption",
            "refused write",
            "run with room for everything",
        ] {
            assert!(sum.served.contains_key(event), "no {event}: {sum:?}");
        }
    }
}

#[test]
fn handovers_and_copies_work_with_encrypted_links() {
    for modes in [[Off, Prefer], [Prefer, Require]] {
        for world in [Directed::Handover, Directed::Moved, Directed::LateUnit] {
            let scenario = Scenario::directed(world).with_link_modes(modes);
            search_or_panic(DIRECTED_SEEDS.count(), &scenario);
        }
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    // 9 has both a store and classes, and those above it have a gateway and replicas. Some
    // links of 10 are encrypted, and those from 14 on have saves.
    for first in if is_full() { 0..16 } else { 9..11 } {
        let mut runs = (first..100).step_by(10).map(|seed| {
            let mut scenario = Scenario::random(Faults::Beyond).with_seed(seed).logged();
            scenario.has_store = (4..10).contains(&first);
            scenario.has_classes = (8..10).contains(&first);
            if first >= 10 {
                scenario = scenario.with_gateway().with_replicas(2);
            }
            if first >= 14 {
                scenario = scenario.with_saves(Saves::FailingPool);
            }
            if first == 10 {
                scenario = scenario.with_link_modes([Off, Prefer]);
            }
            (seed, run(&scenario), scenario)
        });
        let (seed, one, scenario) = runs
            .find(|(_, one, _)| one.log.len() > 500)
            .expect("some seed logs over 500 lines");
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
