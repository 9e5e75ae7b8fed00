//! A replica's metrics: its role, and the number and duration of failovers.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::{Duration, Instant},
};

use infinicache_daemon::exposition;
use infinicache_front::Counters;
use infinicache_host::clock;
use infinicache_wire::control::{FailoverCounts, ProxyRole};
use parking_lot::{Mutex, MutexGuard};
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
    leader: Mutex<LastLeader>,
    front: Arc<Counters>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByRole {
    role: &'static str,
}

/// The most recently known leader.
#[derive(Debug, Default)]
struct LastLeader {
    epoch: Option<u64>,
    /// The time since which there has been no leader.
    lost: Option<Instant>,
    /// The number of leader changes.
    failovers: u64,
    /// The time without a leader before the last change, in milliseconds.
    vacancy_ms: u64,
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
            leader: Mutex::new(LastLeader {
                lost: Some(clock::now()),
                ..LastLeader::default()
            }),
            front,
        }
    }

    /// Returns whether a leader has ever been known.
    pub(crate) fn has_served(&self) -> bool {
        self.leader().epoch.is_some()
    }

    /// Records that the leader with this epoch is known. A change of epoch counts as a failover.
    pub(crate) fn leader_found(&self, epoch: u64) {
        let mut leader = self.leader();
        let vacant = leader.lost.take().map(|since| clock::now() - since);
        let is_other = leader.epoch.is_some_and(|before| before != epoch);
        if is_other {
            let vacant = vacant.unwrap_or_default();
            self.failovers.observe(vacant.as_secs_f64());
            leader.failovers += 1;
            leader.vacancy_ms = vacant.as_millis() as u64;
        }
        leader.epoch = Some(epoch);
        self.epoch.set(epoch as i64);
    }

    /// Records that no leader is known.
    pub(crate) fn leader_lost(&self) {
        self.leader().lost.get_or_insert_with(clock::now);
    }

    /// Returns how long there has been no known leader, or `None` if there is one.
    pub(crate) fn vacancy(&self) -> Option<Duration> {
        self.leader().lost.map(|since| clock::now() - since)
    }

    /// Returns the counters that are shared with peers.
    pub(crate) fn counts(&self) -> FailoverCounts {
        let leader = self.leader();
        FailoverCounts {
            failovers: leader.failovers,
            last_failover_ms: leader.vacancy_ms,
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

    fn leader(&self) -> MutexGuard<'_, LastLeader> {
        self.leader.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_leader_counts_as_failover() {
        let metrics = Metrics::new(Arc::default());
        metrics.leader_lost();
        assert!(!metrics.has_served());
        metrics.leader_found(1);
        metrics.leader_lost();
        // The same leader was only briefly unreachable.
        metrics.leader_found(1);
        assert!(metrics.has_served());
        let count = |expected: u64| {
            let line = format!("infinicache_replica_failover_seconds_count {expected}\n");
            let text = metrics.render(ProxyRole::Follower);
            assert!(text.contains(&line), "{text}");
            text
        };
        count(0);
        metrics.leader_lost();
        metrics.leader_found(2);
        let text = count(1);
        assert_eq!(metrics.counts().failovers, 1);
        assert!(text.contains("infinicache_replica_leader_epoch 2\n"));
        assert!(text.contains("infinicache_replica_role{role=\"follower\"} 1\n"));
        assert!(text.contains("infinicache_replica_role{role=\"leader\"} 0\n"));
    }
}
