//! Computes the `OriginsReachable` condition.

use super::{conditions::Verdict, view::View};

/// The condition type that reports an origin whose last read or check has failed.
pub const ORIGINS_REACHABLE: &str = "OriginsReachable";

/// Returns the condition while an origin fails.
pub(super) fn origins_reachable(view: &View<'_>) -> Option<Verdict> {
    let failures = &view.observed.leader()?.origin_failures;
    let (prefix, failure) = failures.first_key_value()?;
    let others = match failures.len() - 1 {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    let message = format!("origin of {prefix}: {failure}{others}");
    Some(Verdict::no(ORIGINS_REACHABLE, "OriginFails", message))
}
