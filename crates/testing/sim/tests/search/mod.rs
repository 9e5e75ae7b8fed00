//! Runs seeds on two threads until one fails.

use std::{
    env,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
};

use infinicache_sim::{Faults, Outcome, Scenario, run};

pub(crate) fn setting(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().expect(name))
}

/// Returns the fault severity selected by `SIMULATION_FAULTS`.
pub(crate) fn chosen_faults() -> Option<Faults> {
    let name = env::var("SIMULATION_FAULTS").ok()?;
    let kinds = [Faults::Within, Faults::Often, Faults::Beyond];
    let mut kinds = kinds.into_iter();
    kinds.find(|it| format!("{it:?}").eq_ignore_ascii_case(&name))
}

/// Runs `count` seeds from `first`. Returns the summed counters, and the lowest failing seed with
/// its violations.
pub(crate) fn search(
    first: u64,
    count: u64,
    scenario: &Scenario,
) -> (Outcome, Option<(u64, Vec<String>)>) {
    let next = AtomicU64::new(first);
    let failed = AtomicU64::new(u64::MAX);
    let work = || {
        let mut sum = Outcome::default();
        loop {
            let seed = next.fetch_add(1, Relaxed);
            if seed >= first + count || seed > failed.load(Relaxed) {
                return sum;
            }
            let outcome = run(&scenario.with_seed(seed));
            if !outcome.violations.is_empty() {
                failed.fetch_min(seed, Relaxed);
            }
            sum.count(&outcome);
        }
    };
    let sum = thread::scope(|scope| {
        let other = scope.spawn(work);
        let mut sum = work();
        sum.count(&other.join().expect("a run does not panic"));
        sum
    });
    let failed = failed.into_inner();
    let failed = (failed < u64::MAX).then(|| (failed, run(&scenario.with_seed(failed)).violations));
    (sum, failed)
}
