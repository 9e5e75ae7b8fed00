//! Computes the `OriginsReachable` condition.

use super::{conditions::Verdict, view::View};

/// The condition type that reports an origin whose last read has failed.
pub const ORIGINS_REACHABLE: &str = "OriginsReachable";

/// Returns the condition while an origin fails. Nothing is known about one that nobody has read.
pub(super) fn origins_reachable(view: &View<'_>) -> Option<Verdict> {
    let failures = &view.observed.leader()?.origin_failures;
    let (prefix, failure) = failures.first_key_value()?;
    let others = match failures.len() - 1 {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    let message = format!("the last read of {prefix} failed: {failure}{others}");
    Some(Verdict::no(ORIGINS_REACHABLE, "OriginFails", message))
}
