//! The cache's metrics. `docs/reference/metrics.md` lists all metrics of a proxy.

mod collections;
mod maintenance;
mod origins;
mod recovery;
mod requests;
mod tiers;
mod transfers;
pub(crate) mod write_back;

use std::sync::atomic::AtomicU64;

use infinicache_daemon::{
    metrics::{ByReason, counters_by_reason},
    register_metrics,
};
use infinicache_engine::Incident;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

pub(crate) use self::recovery::Recovered;
use crate::{collection::Collection, keys::database::Database};

/// All metrics of the cache.
#[derive(Debug)]
pub(crate) struct Metrics {
    incidents: Family<ByReason, Counter>,
    removals: Family<ByReason, Counter>,
    losses: Counter,
    writes_aborted: Counter,
    gauges: Gauges,
    requests: requests::RequestMetrics,
    recovery: recovery::RecoveryMetrics,
    maintenance: maintenance::MaintenanceMetrics,
    pub(crate) tiers: tiers::TieringMetrics,
    pub(crate) transfers: transfers::TransferMetrics,
    pub(crate) write_back: write_back::WriteBackMetrics,
    pub(crate) origins: origins::OriginMetrics,
    pub(crate) collections: collections::CollectionMetrics,
}

/// Gauges that are updated when metrics are scraped.
#[derive(Debug, Default)]
pub(crate) struct Gauges {
    pub(crate) is_leader: Gauge,
    pub(crate) objects: Gauge,
    pub(crate) object_bytes: Gauge<u64, AtomicU64>,
    pub(crate) degraded: Gauge,
    pub(crate) hosts: Gauge,
    pub(crate) host_losses: Gauge,
    pub(crate) tombstones: Gauge,
    pub(crate) open_writes: Gauge,
    pub(crate) buffer_used: Gauge,
    pub(crate) buffer_capacity: Gauge,
}

impl Metrics {
    /// Counts bytes that were received from the source of a stored key.
    pub(crate) fn count_fetched(&self, key: &[u8], bytes: u64) {
        if Database::of(key) != Database::MIRRORS {
            self.origins.fetched_bytes.inc_by(bytes);
        }
        if let Some(counters) = self.collections.of(key) {
            counters.fetched.inc_by(bytes);
        }
    }

    /// Creates the metrics. `tier_requests` counts the requests to the store and the origins.
    pub(crate) fn new(
        tier_requests: infinicache_tiers::TierMetrics,
        collections: &[Collection],
    ) -> Self {
        let removals = [
            "deleted", "replaced", "expired", "evicted", "flushed", "lost", "parked", "migrated",
            "part",
        ];
        Self {
            incidents: counters_by_reason(&["degraded", "hedged", "missing", "corrupt"]),
            removals: counters_by_reason(&removals),
            losses: Counter::default(),
            writes_aborted: Counter::default(),
            gauges: Gauges::default(),
            requests: requests::RequestMetrics::default(),
            recovery: recovery::RecoveryMetrics::default(),
            maintenance: maintenance::MaintenanceMetrics::default(),
            tiers: tiers::TieringMetrics::new(tier_requests),
            origins: origins::OriginMetrics::default(),
            transfers: transfers::TransferMetrics::default(),
            write_back: write_back::WriteBackMetrics::default(),
            collections: collections::CollectionMetrics::new(collections),
        }
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        self.requests.register(registry);
        self.recovery.register(registry);
        self.tiers.register(registry);
        self.origins.register(registry);
        self.write_back.register(registry);
        self.transfers.register(registry);
        self.collections.register(registry);
        self.maintenance.register(registry);
        register_metrics! { registry, self;
            incidents: "read_incidents", "Faults that reads recovered from, by reason";
            removals: "objects_removed", "Objects removed, by reason";
            losses: "objects_lost", "Objects that lost more chunks than parity can repair";
            writes_aborted: "writes_aborted", "Writes aborted before their commit";
        }
        register_metrics! { registry, self.gauges;
            is_leader: "leader", "1 while this proxy has recovered the metadata and holds the lease";
            objects: "objects", "Objects in the cache";
            object_bytes: "objects" in Bytes, "Size of the values on nodes";
            degraded: "objects_degraded", "Objects with missing chunks or reduced parity";
            hosts: "hosts", "Hosts that have an awake node, or 0 if some are unknown";
            host_losses: "host_losses_survivable", "Hosts that can fail simultaneously without data loss";
            tombstones: "tombstones", "Removed objects that too few members have deleted yet";
            open_writes: "open_writes", "Writes in progress";
            buffer_used: "buffer_used" in Bytes, "Buffer memory in use";
            buffer_capacity: "buffer_capacity" in Bytes, "Limit on buffer memory";
        }
    }

    /// Counts a fault that a read recovered from.
    pub(crate) fn incident(&self, incident: Incident) {
        let reason = match incident {
            Incident::Degraded => "degraded",
            Incident::Hedged => "hedged",
            Incident::Missing(..) => "missing",
            Incident::Corrupt(..) => "corrupt",
        };
        self.incidents.get_or_create(&ByReason { reason }).inc();
    }

    /// Counts an object that was removed from the nodes for `reason`.
    pub(crate) fn removed(&self, reason: &'static str) {
        self.removals.get_or_create(&ByReason { reason }).inc();
        if reason == "lost" {
            self.losses.inc();
        }
    }

    /// Counts the values that were lost together with the previous leader.
    pub(crate) fn lost_in_takeover(&self, lost: u64, restarted_empty: bool) {
        let reason = ByReason { reason: "lost" };
        self.removals.get_or_create(&reason).inc_by(lost);
        self.losses.inc_by(lost);
        self.recovery.lost_in_takeover(lost, restarted_empty);
    }

    pub(crate) fn write_aborted(&self) {
        self.writes_aborted.inc();
    }

    /// Returns the metrics of reads and writes.
    pub(crate) fn requests(&self) -> &requests::RequestMetrics {
        &self.requests
    }

    /// Returns the metrics of this leader's recovery.
    pub(crate) fn recovery(&self) -> &recovery::RecoveryMetrics {
        &self.recovery
    }

    /// Returns the metrics of background maintenance.
    pub(crate) fn maintenance(&self) -> &maintenance::MaintenanceMetrics {
        &self.maintenance
    }

    pub(crate) fn gauges(&self) -> &Gauges {
        &self.gauges
    }

    #[cfg(test)]
    pub(crate) fn render(&self) -> String {
        let mut registry = Registry::with_prefix("infinicache_proxy");
        self.register(&mut registry);
        infinicache_daemon::exposition::text(&registry)
    }

    /// Returns the number of objects removed for `reason`.
    pub(crate) fn removals(&self, reason: &'static str) -> u64 {
        self.removals.get_or_create(&ByReason { reason }).get()
    }
}
