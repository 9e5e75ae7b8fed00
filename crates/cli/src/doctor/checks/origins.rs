//! Checks that the reads from origins succeed.

use crate::doctor::{facts::Facts, finding::Finding};

pub(in crate::doctor) const ORIGIN_ADVICE: &str =
    "check the origin's URL, endpoint and credentials; this clears with its next successful read";

/// Returns a finding for each origin that the leader reports as failing.
pub(super) fn failures(facts: &Facts) -> Vec<Finding> {
    let failures = facts
        .report
        .iter()
        .flat_map(|report| &report.origin_failures);
    let finding = |(keys, failure): (&String, &String)| {
        let found = format!("the last read failed: {failure}");
        Finding::bad(&format!("origin of {keys}"), found, ORIGIN_ADVICE)
    };
    failures.map(finding).collect()
}
