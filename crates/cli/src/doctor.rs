//! The checks of `infinicache doctor`.
//!
//! [`examine`] collects [`Facts`] from the Kubernetes API. Each object may exist, be missing, or be
//! hidden from the caller. The checks are pure functions from facts to [`Finding`]s, and each
//! finding that is not good comes with advice. [`merge_findings`] combines identical findings about
//! several subjects. The doctor changes nothing and never prints a secret.
//!
//! Caches that the operator manages are checked by `caches`, which relies on the status that the
//! operator reports.

mod caches;
mod checks;
mod examine;
mod facts;
mod finding;
mod summary;
#[cfg(test)]
mod tests;
mod wake;

pub use caches::{CacheFacts, check_caches, examine_caches};
pub use checks::check;
pub use examine::{ExamineOptions, examine};
pub use facts::{Facts, FetchError, Fetched, WakeOutcome};
pub use finding::{Finding, Level};
pub use summary::merge_findings;
