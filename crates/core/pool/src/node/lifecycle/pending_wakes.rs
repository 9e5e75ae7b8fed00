//! Tracks the pending wakes of a node, and the time of the last one.

use std::time::{Duration, Instant};

/// The start times of a node's pending wakes.
#[derive(Debug, Default)]
pub(super) struct PendingWakes {
    /// The wake for a new session, which is pending until an instance connects. An older instance
    /// may still be connected.
    pub(super) awaited: Option<Instant>,
    /// The wake that renews the member's current session.
    pub(super) renewing: Option<Instant>,
    /// The number of responses that are held open.
    held: u32,
    /// The last time that a wake started or a held response ended.
    last: Option<Instant>,
}

impl PendingWakes {
    pub(super) fn await_instance(&mut self, now: Instant) {
        self.awaited = Some(now);
        self.last = Some(now);
    }

    /// Returns whether an instance has taken longer than `deadline` to connect.
    pub(super) fn is_overdue(&self, now: Instant, deadline: Duration) -> bool {
        self.awaited.is_some_and(|since| now >= since + deadline)
    }

    pub(super) fn renew(&mut self, now: Instant) {
        self.renewing = Some(now);
        self.last = Some(now);
    }

    /// Records that a wake's response is being held open.
    pub(super) fn hold(&mut self) {
        self.held += 1;
    }

    /// Records that a held response has ended. Returns whether nothing keeps the node awake now.
    pub(super) fn end_hold(&mut self, now: Instant) -> bool {
        self.held = self.held.saturating_sub(1);
        self.last = Some(now);
        self.held == 0 && self.renewing.is_none() && self.awaited.is_none()
    }

    /// Returns whether the session must be renewed, because `every` has passed since the last wake.
    pub(super) fn is_renewal_due(&self, now: Instant, every: Duration) -> bool {
        let is_due = self.last.is_none_or(|last| now >= last + every);
        is_due && self.held == 0 && self.renewing.is_none()
    }

    /// Extends the deadlines of pending wakes after the proxy was paused.
    pub(super) fn discount_pause(&mut self, by: Duration) {
        for since in [&mut self.awaited, &mut self.renewing] {
            *since = since.map(|since| since + by);
        }
    }
}
