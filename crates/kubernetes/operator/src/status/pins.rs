//! Computes the `PinsCached` condition.

use super::{conditions::Verdict, view::View};

/// The condition type that reports a client's pin that the cache cannot load. `Preloaded` covers the declared pins.
pub const PINS_CACHED: &str = "PinsCached";

/// Returns the condition while a pin fails.
pub(super) fn pins_cached(view: &View<'_>) -> Option<Verdict> {
    let failures = &view.observed.leader()?.pin_failures;
    let (name, failure) = failures.first_key_value()?;
    let message = format!("pin {name}: {failure}");
    let message = match failures.len() {
        1 => message,
        count => format!("{message} ({count} pins fail in all)"),
    };
    Some(Verdict::no(PINS_CACHED, "PinFails", message))
}
