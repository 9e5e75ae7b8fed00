//! Whether a replica should get new clients.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use super::metrics::Metrics;

/// What readiness depends on. Peers and nodes reach a replica whether it is ready or not.
#[derive(Clone, Debug)]
pub(crate) struct Readiness {
    pub(crate) metrics: Arc<Metrics>,
    /// Whether members hear a leader that this replica does not.
    pub(crate) is_cut_off: Arc<AtomicBool>,
    /// Whether the backing store has answered since the start, or there is none. Without this, a rolling
    /// update with wrong keys would replace all proxies by ones that cannot lead.
    pub(crate) has_reached_store: Arc<AtomicBool>,
    /// How long commands wait for a leader before they get `LOADING`.
    pub(crate) failover_wait: Duration,
}

impl Readiness {
    /// Returns why the replica is not ready. It stays ready through a failover for as long as its
    /// clients see only a pause.
    pub(crate) fn obstacle(&self) -> Option<&'static str> {
        let is_refusing = |vacancy| vacancy >= self.failover_wait;
        if self.is_cut_off.load(Relaxed) {
            Some("this proxy does not reach the one that leads")
        } else if !self.metrics.has_served() {
            Some("no proxy leads yet")
        } else if !self.has_reached_store.load(Relaxed) {
            Some("this proxy has not reached the backing store yet")
        } else if self.metrics.vacancy().is_some_and(is_refusing) {
            Some("no proxy leads, and commands are refused")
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
    async fn a_replica_is_ready_until_commands_stop_waiting_for_a_leader() {
        let metrics = Arc::new(Metrics::new(Arc::default()));
        let readiness = Readiness {
            metrics: metrics.clone(),
            is_cut_off: Arc::default(),
            has_reached_store: Arc::new(AtomicBool::new(true)),
            failover_wait: Duration::from_secs(10),
        };
        assert!(readiness.obstacle().is_some());
        metrics.found(1);
        metrics.lost();
        time::advance(Duration::from_secs(9)).await;
        assert_eq!(readiness.obstacle(), None);
        time::advance(Duration::from_secs(1)).await;
        assert!(readiness.obstacle().is_some());
        metrics.found(2);
        assert_eq!(readiness.obstacle(), None);
    }
}
