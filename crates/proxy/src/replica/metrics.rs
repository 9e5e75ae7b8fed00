//! A replica's metrics: its role, and the number and duration of failovers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use infinicache_daemon::exposition;
use infinicache_front::Counters;

use infinicache_wire::control::{FailoverCounts, ProxyRole};

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};

/// The metrics of a replica.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    roles: Family<ByRole, Gauge>,
    epoch: Gauge,
    pub(crate) leader_keys: Gauge<u64, AtomicU64>,
    pub(crate) elections: Counter,
    failovers: Histogram,
    failover_count: AtomicU64,
    last_failover_ms: AtomicU64,
    front: Arc<Counters>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByRole {
    role: &'static str,
}

impl Metrics {
    /// Creates the metrics of a replica, including those of its front.
    pub(crate) fn new(front: Arc<Counters>) -> Self {
        let mut registry = Registry::default();
        front.register(registry.sub_registry_with_prefix("infinicache_front"));
        let own = registry.sub_registry_with_prefix("infinicache_replica");
        let (roles, epoch) = (Family::<ByRole, Gauge>::default(), Gauge::default());
        let help = "1 for the current role of this replica, 0 for the others";
        own.register("role", help, roles.clone());
        let help = "Epoch of the leader that serves this replica's clients";
        own.register("leader_epoch", help, epoch.clone());
        let leader_keys = Gauge::<u64, AtomicU64>::default();
        let help = "Keys that the leader had when this replica last followed one";
        own.register("leader_keys", help, leader_keys.clone());
        let elections = Counter::default();
        let help = "Attempts by this replica to become the leader";
        own.register("elections", help, elections.clone());
        let failovers = Histogram::new(exponential_buckets(0.01, 2.0, 14));
        let help = "Time without a leader during a failover";
        own.register_with_unit("failover", help, Unit::Seconds, failovers.clone());
        Self {
            registry,
            roles,
            epoch,
            leader_keys,
            elections,
            failovers,
            failover_count: AtomicU64::new(0),
            last_failover_ms: AtomicU64::new(0),
            front,
        }
    }

    /// Records the epoch of the known leader, and the duration of the `failover` to it, if there was one.
    pub(crate) fn record_leader(&self, epoch: u64, failover: Option<Duration>) {
        if let Some(vacancy) = failover {
            self.failovers.observe(vacancy.as_secs_f64());
            self.failover_count.fetch_add(1, Relaxed);
            self.last_failover_ms
                .store(vacancy.as_millis() as u64, Relaxed);
        }
        self.epoch.set(epoch as i64);
    }

    /// Returns the counters that are shared with peers.
    pub(crate) fn counts(&self) -> FailoverCounts {
        FailoverCounts {
            failovers: self.failover_count.load(Relaxed),
            last_failover_ms: self.last_failover_ms.load(Relaxed),
            waiting: self.front.waiting.get().unsigned_abs(),
            repeated: self.front.repeated.get(),
            in_doubt: self.front.in_doubt.get(),
        }
    }

    /// Returns all metrics in the Prometheus text format, for a replica in `role`.
    pub(crate) fn render(&self, role: ProxyRole) -> String {
        for other in ProxyRole::ALL {
            let label = ByRole {
                role: other.as_str(),
            };
            let is_current = i64::from(role == other);
            self.roles.get_or_create(&label).set(is_current);
        }
        exposition::text(&self.registry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::leader_history::LeaderHistory;

    #[test]
    fn only_a_change_of_leader_counts_as_failover() {
        let metrics = Metrics::new(Arc::default());
        let history = LeaderHistory::new();
        let found = |epoch| metrics.record_leader(epoch, history.leader_found(epoch));
        history.leader_lost();
        assert!(!history.has_served());
        found(1);
        history.leader_lost();
        // The same leader was only briefly unreachable.
        found(1);
        assert!(history.has_served());
        let count = |expected: u64| {
            let line = format!("infinicache_replica_failover_seconds_count {expected}\n");
            let text = metrics.render(ProxyRole::Follower);
            assert!(text.contains(&line), "{text}");
            text
        };
        count(0);
        history.leader_lost();
        found(2);
        let text = count(1);
        assert_eq!(metrics.counts().failovers, 1);
        assert!(text.contains("infinicache_replica_leader_epoch 2\n"));
        assert!(text.contains("infinicache_replica_role{role=\"follower\"} 1\n"));
        assert!(text.contains("infinicache_replica_role{role=\"leader\"} 0\n"));
    }
}
