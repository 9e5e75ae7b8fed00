//! Remembers whether a replica has known a leader, and how long it has been without one.

use std::time::{Duration, Instant};

use infinicache_host::clock;
use parking_lot::Mutex;

/// The leaders that a replica has known. Elections and readiness depend on it.
#[derive(Debug)]
pub(crate) struct LeaderHistory(Mutex<LastLeader>);

#[derive(Debug)]
struct LastLeader {
    epoch: Option<u64>,
    /// The time since which there has been no leader.
    lost_at: Option<Instant>,
}

impl LeaderHistory {
    /// Creates the history of a replica that has had no leader since now.
    pub(crate) fn new() -> Self {
        Self(Mutex::new(LastLeader {
            epoch: None,
            lost_at: Some(clock::now()),
        }))
    }

    /// Returns whether a leader has ever been known.
    pub(crate) fn has_served(&self) -> bool {
        self.0.lock().epoch.is_some()
    }

    /// Records that the leader with this epoch is known. If that ends a failover, returns the time without a leader.
    pub(crate) fn leader_found(&self, epoch: u64) -> Option<Duration> {
        let mut leader = self.0.lock();
        let vacancy = leader.lost_at.take().map(|since| clock::now() - since);
        let previous = leader.epoch.replace(epoch)?;
        (previous != epoch).then(|| vacancy.unwrap_or_default())
    }

    /// Records that no leader is known.
    pub(crate) fn leader_lost(&self) {
        self.0.lock().lost_at.get_or_insert_with(clock::now);
    }

    /// Returns how long there has been no known leader, or `None` if there is one.
    pub(crate) fn vacancy(&self) -> Option<Duration> {
        self.0.lock().lost_at.map(|since| clock::now() - since)
    }
}
