//! Metrics of node classes, the backing store and origins.

use std::sync::atomic::AtomicU64;

use infinicache_daemon::register_metrics;
use infinicache_tiers::TierMetrics;
use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

type Level = Gauge<u64, AtomicU64>;

/// The metrics of backups, parking, migration and origins.
#[derive(Debug, Default)]
pub(crate) struct TieringMetrics {
    pub(crate) requests: TierMetrics,
    pub(crate) backed_up: Level,
    pub(crate) backed_up_bytes: Level,
    pub(crate) backup_lag: Level,
    pub(crate) parked: Level,
    pub(crate) restored: Counter,
    demoted: Counter,
    promoted: Counter,
    pub(crate) demotion_failures: Counter,
    pub(crate) store_failing: Level,
    pub(crate) store_full: Level,
    pub(crate) evicted_before_backup: Counter,
    pub(crate) policies_stale: Level,
    pub(crate) kept_room: Level,
    pub(crate) kept_reserved: Level,
    pub(crate) pinned: Level,
}

impl TieringMetrics {
    pub(super) fn new(requests: TierMetrics) -> Self {
        Self {
            requests,
            ..Self::default()
        }
    }

    /// Counts a value that moved to a slower class, or else to a faster one.
    pub(crate) fn migrated(&self, is_demotion: bool) {
        let moved = if is_demotion {
            &self.demoted
        } else {
            &self.promoted
        };
        moved.inc();
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        self.requests.register(registry);
        register_metrics! { registry, self;
            backed_up: "objects_backed_up", "Objects with a copy in the backing store";
            backed_up_bytes: "objects_backed_up" in Bytes, "Size of the values in the backing store";
            backup_lag: "backup_lag" in Seconds, "How long the oldest pending backup has been due";
            parked: "objects_parked", "Objects that are in the backing store only";
            restored: "restored_objects", "Parked objects restored to the nodes";
            demoted: "demoted_objects", "Objects moved to a slower class of nodes";
            promoted: "promoted_objects", "Objects moved to a faster class of nodes";
            demotion_failures: "demotion_failures", "Cold objects that no slower class could take";
            evicted_before_backup: "evicted_before_backup", "Objects evicted before the backup that their policy requires";
            store_failing: "store_failing", "1 while requests to the backing store fail";
            store_full: "store_full", "1 while the backing store is out of space";
            kept_room: "kept_room" in Bytes, "Space for pins and values with evict=never that remains after the loss of nodes";
            kept_reserved: "kept_reserved" in Bytes, "Sum of the quotas with evict=never";
            pinned: "pinned" in Bytes, "Size of the pinned pages on the nodes";
            policies_stale: "policies_stale", "1 while the policy file is invalid and the previous policies apply";
        }
    }
}
