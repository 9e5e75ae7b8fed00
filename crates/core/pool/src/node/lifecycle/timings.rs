//! When a lifecycle does what.

use std::time::Duration;

/// When to do what.
#[derive(Clone, Copy, Debug)]
pub struct LifecycleTimings {
    /// A PING is sent this long after the last.
    pub ping_every: Duration,
    /// A member that was not heard of for this long is lost if the pool can do without it.
    pub lost_after: Duration,
    /// A member that was not heard of for this long is lost.
    pub dead_after: Duration,
    /// How long a woken node may take to dial back.
    pub wake_deadline: Duration,
    /// A member that was not heard of for this long is pinged before it is relied on.
    pub preflight_freshness: Duration,
    /// A failed wake is not repeated for about this long, doubled for each further failure.
    pub wake_backoff: Duration,
    /// A node with data is woken again this long after its last wake, or the platform would stop it.
    pub keep_awake_every: Duration,
}

impl LifecycleTimings {
    /// A member that was not heard of for this long may be about to be suspected: longer than
    /// between pings, so that it does not hold for one that is well.
    pub(crate) fn silent_after(&self) -> Duration {
        let two_pings = 2 * self.ping_every;
        (self.lost_after / 2).max(two_pings).min(self.lost_after)
    }
}
