//! Findings for objects that are missing or cannot be read.

use crate::doctor::{facts::FetchError, finding::Finding};

/// Returns the finding for an object that could not be fetched: `missing` if it does not exist.
pub(in crate::doctor) fn unseen(
    subject: &str,
    unseen: &FetchError,
    missing: impl FnOnce() -> Finding,
) -> Vec<Finding> {
    let found = unseen.to_string();
    vec![match unseen {
        FetchError::Missing => missing(),
        FetchError::Forbidden => {
            let advice =
                "run `infinicache doctor` with an administrator's kubeconfig to check this";
            Finding::unknown(subject, found, advice)
        }
        FetchError::Failed(_) => {
            let advice = "check that the Kubernetes API is reachable, and retry";
            Finding::unknown(subject, found, advice)
        }
    }]
}
