//! Checks that disabling any one protocol rule causes a violation.
//!
//! `SIMULATION_RULE` selects one rule. `SIMULATION_COUNT` sets the number of seeds.
//! `SIMULATION_FAULTS` uses random scenarios with those faults instead of the rule's own scenario.
//! `SIMULATION_LOG` prints the log.

mod search;

use std::{collections::BTreeSet, env, fs, path::Path};

use infinicache_sim::{Faults, RULES, Saves, Scenario, run};

use self::search::{chosen_faults, search, setting};

/// Number of seeds within which a disabled rule must cause a violation in its scenario.
const ENOUGH: u64 = 50;

#[test]
#[ignore = "slow unless optimized: `just test-full` runs it"]
fn disabling_any_rule_causes_a_violation() {
    let chosen = env::var("SIMULATION_RULE").ok();
    let faults = chosen_faults();
    let count = setting("SIMULATION_COUNT").unwrap_or(ENOUGH);
    let mut unnoticed = Vec::new();
    for rule in RULES {
        if chosen.as_ref().is_some_and(|it| it != rule.name) {
            continue;
        }
        let world = faults.map_or_else(|| Scenario::directed(rule.world), Scenario::random);
        let world = world.without(&[rule.name]);
        let (_, failed) = search(0, count, &world);
        let seed = if let Some((seed, violations)) = failed {
            println!("{} {:?} {seed}: {}", rule.name, rule.world, violations[0]);
            seed
        } else {
            unnoticed.push(rule);
            0
        };
        if env::var("SIMULATION_LOG").is_ok() {
            println!("{}", run(&world.with_seed(seed).logged()).log.join("\n"));
        }
    }
    assert!(
        unnoticed.is_empty(),
        "no violation without these rules: {unnoticed:#?}"
    );
}

#[test]
#[ignore = "slow unless optimized: `just test-full` runs it"]
fn random_scenarios_need_the_rules_of_the_witness() {
    for (rule, faults) in [
        ("epoch_above_record", Faults::Beyond),
        ("min_view_of_witness", Faults::Within),
        ("witness_precedes_view", Faults::Within),
    ] {
        let scenario = Scenario::random(faults).with_halves().without(&[rule]);
        let (_, failed) = search(0, ENOUGH, &scenario);
        let (seed, violations) = failed.unwrap_or_else(|| panic!("no violation without {rule}"));
        println!("{rule} {faults:?} {seed}: {}", violations[0]);
    }
}

#[test]
#[ignore = "slow unless optimized: `just test-full` runs it"]
fn random_saves_need_the_order_of_claims() {
    let scenario = Scenario::random(Faults::Within).with_saves(Saves::FailingOrigin);
    let (_, failed) = search(
        0,
        4 * ENOUGH,
        &scenario.without(&["doubtful_claims_are_kept"]),
    );
    let (seed, violations) = failed.expect("a late write should undo a later one");
    println!("{seed}: {}", violations[0]);
}

#[test]
fn fail_points_match_the_rules() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut found = BTreeSet::new();
    for folder in ["client", "core", "leader", "node", "protocols", "proxy"] {
        collect(&crates.join(folder), &mut found);
    }
    let rules: BTreeSet<String> = RULES.iter().map(|it| it.name.to_owned()).collect();
    assert_eq!(found, rules);
}

/// Adds the names of the fail points in all sources under a directory to `found`.
fn collect(folder: &Path, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(&path, found);
        } else if path.extension().is_some_and(|it| it == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let points = text.split("fail_point(\"").skip(1);
            found.extend(points.map(|it| it.split('"').next().unwrap().to_owned()));
        }
    }
}
