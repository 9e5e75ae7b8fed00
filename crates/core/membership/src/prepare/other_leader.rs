//! Tracks reports of another leader from nodes that reject this one.

use std::time::{Duration, Instant};

/// The period during which nodes have reported another leader.
#[derive(Debug)]
pub(super) struct OtherLeader {
    /// How long nodes may keep reporting a leader after it has exited.
    lease: Duration,
    /// The times of the first and the last report.
    reports: Option<(Instant, Instant)>,
}

impl OtherLeader {
    /// Creates a tracker without reports. `lease` is the duration of the other leader's leases.
    pub(super) fn new(lease: Duration) -> Self {
        Self {
            lease,
            reports: None,
        }
    }

    pub(super) fn record_report(&mut self, now: Instant) {
        let (first, last) = self.reports.unwrap_or((now, now));
        // Start over after a long gap: the old reports were about a leader that has since exited.
        let first = if self.is_seen(now) { first } else { now };
        self.reports = Some((first, now.max(last)));
    }

    /// Returns whether another leader was reported recently.
    pub(super) fn is_seen(&self, now: Instant) -> bool {
        let lately = 3 * self.lease;
        self.reports.is_some_and(|(_, last)| now < last + lately)
    }

    /// Returns whether the reports have lasted longer than a dead leader's lease could.
    pub(super) fn is_alive(&self) -> bool {
        let lease = self.lease;
        self.reports
            .is_some_and(|(first, last)| last >= first + lease)
    }
}
