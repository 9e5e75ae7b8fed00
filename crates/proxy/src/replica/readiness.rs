//! Decides whether a replica is ready for new clients.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use super::metrics::Metrics;

/// The inputs of the readiness probe. Peers and nodes can reach a replica even if it is not ready.
#[derive(Clone, Debug)]
pub(crate) struct Readiness {
    pub(crate) metrics: Arc<Metrics>,
    /// True if members report a leader that this replica cannot reach.
    pub(crate) is_cut_off: Arc<AtomicBool>,
    /// True if the backing store has responded since startup, or there is none. Without this, a
    /// rolling update with wrong credentials would replace all proxies with ones that cannot lead.
    pub(crate) has_reached_store: Arc<AtomicBool>,
    /// How long commands wait for a leader before they get `LOADING`.
    pub(crate) failover_wait: Duration,
}

impl Readiness {
    /// Returns why the replica is not ready, or `None` if it is. It stays ready during a failover
    /// as long as its clients see only a delay.
    pub(crate) fn unready_reason(&self) -> Option<&'static str> {
        let is_refusing = |vacancy| vacancy >= self.failover_wait;
        if self.is_cut_off.load(Relaxed) {
            Some("this proxy cannot reach the leader")
        } else if !self.metrics.has_served() {
            Some("no leader has been elected yet")
        } else if !self.has_reached_store.load(Relaxed) {
            Some("this proxy has not reached the backing store yet")
        } else if self.metrics.vacancy().is_some_and(is_refusing) {
            Some("there is no leader; commands are being rejected")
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
    async fn replica_is_ready_until_failover_wait_expires() {
        let metrics = Arc::new(Metrics::new(Arc::default()));
        let readiness = Readiness {
            metrics: metrics.clone(),
            is_cut_off: Arc::default(),
            has_reached_store: Arc::new(AtomicBool::new(true)),
            failover_wait: Duration::from_secs(10),
        };
        assert!(readiness.unready_reason().is_some());
        metrics.leader_found(1);
        metrics.leader_lost();
        time::advance(Duration::from_secs(9)).await;
        assert_eq!(readiness.unready_reason(), None);
        time::advance(Duration::from_secs(1)).await;
        assert!(readiness.unready_reason().is_some());
        metrics.leader_found(2);
        assert_eq!(readiness.unready_reason(), None);
    }
}
