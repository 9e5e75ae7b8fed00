//! The intervals and timeouts of a node's lifecycle.

use std::time::Duration;

/// The intervals and timeouts of a node's lifecycle.
#[derive(Clone, Copy, Debug)]
pub struct LifecycleTimings {
    /// The interval between pings.
    pub ping_every: Duration,
    /// The time after which an unresponsive member is lost, if no value depends on it.
    pub lost_after: Duration,
    /// The time after which an unresponsive member is lost unconditionally.
    pub dead_after: Duration,
    /// How long a woken node may take to connect.
    pub wake_deadline: Duration,
    /// The time without activity after which a member is pinged before it is used.
    pub preflight_freshness: Duration,
    /// The approximate backoff after a failed wake. It doubles with each further failure.
    pub wake_backoff: Duration,
    /// The interval between wakes of a node with data, which keep Knative from stopping it.
    pub keep_awake_every: Duration,
}

impl LifecycleTimings {
    /// Returns the time without activity after which a member counts as unresponsive. It spans two
    /// pings if `lost_after` allows, so that a healthy member does not reach it.
    pub(crate) fn unresponsive_after(&self) -> Duration {
        let two_pings = 2 * self.ping_every;
        (self.lost_after / 2).max(two_pings).min(self.lost_after)
    }
}
