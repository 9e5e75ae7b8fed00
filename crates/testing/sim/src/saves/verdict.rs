//! Adds the origin's changes and the proxies' reports to the ledger, and checks it.

use std::collections::BTreeMap;

use super::{
    job::Job,
    ledger::{Event, Ledger, Seen},
};
use crate::{
    directed::Outcome,
    history::Millis,
    log::Report,
    scenario::{Faults, Saves},
    values::id_of,
};

/// Returns the first violation of safety.
pub(super) fn check(job: &Job) -> Outcome {
    let mut ledger = std::mem::take(&mut job.state().ledger);
    let reports = job.world.reports();
    let leaders = reports
        .iter()
        .filter(|(_, report)| *report == Report::NewLeader)
        .count();
    add_arrivals(job, &mut ledger, leaders)?;
    add_reports(job, &mut ledger, &reports)?;
    let result = ledger.check();
    // A view that too few members have stored may be forgotten, which voids the guarantees.
    let history = job.world.history();
    let is_void = leaders > 1 && history.unsafe_view_changes + history.undecided > 0;
    if job.world.faults != Faults::Within && is_void {
        Ok(())
    } else {
        result
    }
}

fn add_arrivals(job: &Job, ledger: &mut Ledger, leaders: usize) -> Outcome {
    let mut completions = BTreeMap::<_, usize>::new();
    for arrival in &job.origin().arrivals {
        let (key, bytes) = &arrival.change;
        let id = bytes.as_deref().map(id_of).transpose();
        let id = id.map_err(|reason| format!("the origin's {key} is corrupt: {reason}"))?;
        let seen = id.map_or(Seen::Absent, Seen::Value);
        ledger.record(arrival.at, key, Event::Arrived(seen));
        // Each leader may upload a write again, and so may one whose completion is late.
        if arrival.is_completion {
            let count = completions.entry((key.clone(), id)).or_default();
            *count += 1;
            if *count > (leaders + 1) * ledger.writes_of(key, seen).max(1) {
                return Err(format!("{key} was uploaded {count} times"));
            }
        }
    }
    Ok(())
}

fn add_reports(job: &Job, ledger: &mut Ledger, reports: &[(Millis, Report)]) -> Outcome {
    let is_within = job.world.faults == Faults::Within;
    for (at, report) in reports {
        match report {
            Report::Lost(key) if is_within => {
                return Err(format!(
                    "at {at}, {key} was lost within the fault tolerance"
                ));
            }
            Report::Lost(key) => {
                job.world.count("reported loss");
                ledger.record(*at, in_ledger(key), Event::Lost);
            }
            Report::GivenUp(key) => {
                let decisions = &job.state().decisions;
                if !decisions
                    .iter()
                    .any(|(decided, prefix)| decided <= at && key.starts_with(prefix))
                {
                    return Err(format!("at {at}, {key} was given up without a decision"));
                }
                ledger.record(*at, in_ledger(key), Event::GivenUp);
            }
            Report::Unrecorded(key) if job.plan.saves == Saves::FailingPool => {
                ledger.excuse_failures(*at, in_ledger(key));
            }
            Report::Unrecorded(_) => {}
            Report::NewLeader if is_within => {}
            // It cannot know of the last writes if all of their records are gone.
            Report::NewLeader => {
                for bucket in job.plan.buckets {
                    ledger.record(*at, &format!("{bucket}/"), Event::GivenUp);
                }
            }
        }
    }
    Ok(())
}

/// Converts a key of the cache. `BUCKET/`, which stands for unknown keys, becomes a prefix.
fn in_ledger(key: &str) -> &str {
    match key.split_once('/') {
        Some((_, name)) if !name.is_empty() => name,
        _ => key,
    }
}
