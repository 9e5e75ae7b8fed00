//! The backoff after failed wakes of a node.

use std::time::{Duration, Instant};

use infinicache_host::backoff::Backoff;
use infinicache_wire::control::WakeFailure;

/// The maximum backoff. It is short enough for a recovering leader to try a node several times
/// before it continues without it.
const MAX_BACKOFF: Duration = Duration::from_secs(4);

/// The consecutive failures of a node's wakes.
#[derive(Debug)]
pub(crate) struct WakeBackoff {
    first: Duration,
    failures: u32,
    /// The time of the first of the `failures` that followed each other without a long gap.
    failing_since: Option<Instant>,
    failure: Option<WakeFailure>,
    retry_at: Option<Instant>,
    random: u64,
}

impl WakeBackoff {
    /// Creates the state without failures. `first` is the initial backoff, and `seed` jitters it.
    pub(super) fn new(first: Duration, seed: u64) -> Self {
        Self {
            first,
            failures: 0,
            failing_since: None,
            failure: None,
            retry_at: None,
            random: seed,
        }
    }

    /// Returns why the last wake failed, or `None` if it succeeded.
    pub(crate) fn failure(&self) -> Option<WakeFailure> {
        self.failure
    }

    /// Returns whether a wake has failed since the last success.
    pub(crate) fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// Returns the time of the first failure of the current series.
    pub(super) fn failing_since(&self) -> Option<Instant> {
        self.failing_since
    }

    /// Returns whether the backoff has yet to elapse.
    pub(super) fn is_waiting(&self, now: Instant) -> bool {
        self.retry_at.is_some_and(|at| at > now)
    }

    /// Returns whether the backoff has elapsed at least `time` ago.
    pub(super) fn is_over_for(&self, time: Duration, now: Instant) -> bool {
        self.retry_at.is_some_and(|at| now >= at + time)
    }

    /// Lets the next failure count as the first of a series. The backoff stays.
    pub(super) fn end_series(&mut self) {
        self.failing_since = None;
    }

    pub(super) fn failed(&mut self, failure: WakeFailure, now: Instant) {
        // Keep the backoff short: the node becomes available as soon as its other leader exits.
        let doublings = match failure {
            WakeFailure::OtherLeader => 1,
            _ => self.failures,
        };
        let mut backoff = Backoff::new(self.first, MAX_BACKOFF).after(doublings);
        self.retry_at = Some(now + backoff.next_jittered(self.random_bits()));
        self.failures = self.failures.saturating_add(1);
        self.failing_since.get_or_insert(now);
        self.failure = Some(failure);
    }

    /// Records that a wake reached an unexpected instance. This causes no backoff.
    pub(super) fn reached_other(&mut self) {
        self.failure = Some(WakeFailure::OtherInstance);
    }

    pub(super) fn succeeded(&mut self) {
        self.failures = 0;
        self.failing_since = None;
        self.failure = None;
        self.retry_at = None;
    }

    /// Returns pseudorandom bits for jitter, so that not all nodes are woken simultaneously after a
    /// Knative outage.
    fn random_bits(&mut self) -> u32 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 32) as u32
    }
}
