//! Checks that the origins answer.

use crate::doctor::{facts::Facts, finding::Finding};

/// Returns a finding for each origin that the leader reports as failing.
pub(super) fn failures(facts: &Facts) -> Vec<Finding> {
    let failures = facts
        .report
        .iter()
        .flat_map(|report| &report.origin_failures);
    let finding = |(keys, failure): (&String, &String)| Finding::failing_origin(keys, failure);
    failures.map(finding).collect()
}
