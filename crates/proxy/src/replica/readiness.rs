//! Decides whether a replica is ready for new clients.

use std::{
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use infinicache_host::clock;
use parking_lot::Mutex;

use super::leader_history::LeaderHistory;

/// How long a replica may be denied the leadership, without reaching a leader, before it becomes
/// unready. This exceeds both a failed leader's lease and the wait after a pre-vote without a quorum.
const CUT_OFF_AFTER: Duration = Duration::from_secs(6);

/// How long a denial shows that there is a leader. This exceeds the interval between attempts.
const DENIAL_LIFETIME: Duration = Duration::from_secs(10);

/// The inputs of the readiness probe. Peers and nodes can reach a replica even if it is not ready.
/// Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Readiness {
    history: Arc<LeaderHistory>,
    /// The times of the first and the last denial since a leader was known.
    denied: Arc<Mutex<Option<RangeInclusive<Instant>>>>,
    has_reached_store: Arc<AtomicBool>,
}

impl Readiness {
    pub(crate) fn new(history: Arc<LeaderHistory>) -> Self {
        Self {
            history,
            denied: Arc::default(),
            has_reached_store: Arc::default(),
        }
    }

    /// Records that the backing store has responded, or is not needed. Without this check, a rolling
    /// update with wrong credentials would replace all proxies with ones that cannot lead.
    pub(crate) fn record_store_reached(&self) {
        self.has_reached_store.store(true, Relaxed);
    }

    /// Records that the members or the witness did not let this replica lead.
    pub(crate) fn record_denial(&self) {
        let now = clock::now();
        let since = self.denials().map_or(now, |it| *it.start());
        *self.denied.lock() = Some(since..=now);
    }

    /// Records that the replica has reached a leader.
    pub(crate) fn clear_denials(&self) {
        *self.denied.lock() = None;
    }

    fn denials(&self) -> Option<RangeInclusive<Instant>> {
        let denied = self.denied.lock().clone();
        denied.filter(|it| clock::now() < *it.end() + DENIAL_LIFETIME)
    }

    /// Returns why the replica is not ready, or `None` if it is.
    ///
    /// It stays ready while there is no leader at all, because no other replica serves better. A
    /// Service would be left with the proxies of a dead host, whose clients hang instead of failing.
    pub(crate) fn unready_reason(&self) -> Option<&'static str> {
        let denials = self.denials();
        if denials.is_some_and(|it| *it.end() >= *it.start() + CUT_OFF_AFTER) {
            Some("this proxy cannot reach the leader")
        } else if !self.history.has_served() {
            Some("no leader has been elected yet")
        } else if !self.has_reached_store.load(Relaxed) {
            Some("this proxy has not reached the backing store yet")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn replica_without_a_leader_is_unready_only_while_others_have_one() {
        let history = Arc::new(LeaderHistory::new());
        let readiness = Readiness::new(history.clone());
        readiness.record_store_reached();
        assert!(readiness.unready_reason().is_some());
        history.leader_found(1);
        history.leader_lost();
        readiness.record_denial();
        time::advance(Duration::from_secs(90)).await;
        readiness.record_denial();
        assert_eq!(readiness.unready_reason(), None);

        time::advance(CUT_OFF_AFTER).await;
        readiness.record_denial();
        assert!(readiness.unready_reason().is_some());
        time::advance(DENIAL_LIFETIME).await;
        assert_eq!(readiness.unready_reason(), None);
    }
}
