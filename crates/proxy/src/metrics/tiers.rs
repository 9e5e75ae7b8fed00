//! Metrics of what is behind the pool.

use std::sync::atomic::AtomicU64;

use infinicache_tiers::TierMetrics;
use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::{Registry, Unit},
};

type Level = Gauge<u64, AtomicU64>;

/// Backups, parking and origins.
#[derive(Debug, Default)]
pub(crate) struct TierFigures {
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
}

impl TierFigures {
    /// A value has moved to a class that is farther away, or else to a nearer one.
    pub(crate) fn migrated(&self, is_farther: bool) {
        let moved = if is_farther {
            &self.demoted
        } else {
            &self.promoted
        };
        moved.inc();
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        self.requests.register(registry);
        registry.register(
            "objects_backed_up",
            "Objects that outlive the pool",
            self.backed_up.clone(),
        );
        let help = "Bytes of their values";
        registry.register_with_unit(
            "objects_backed_up",
            help,
            Unit::Bytes,
            self.backed_up_bytes.clone(),
        );
        let help = "For how long the oldest backup that is not done has been due";
        registry.register_with_unit("backup_lag", help, Unit::Seconds, self.backup_lag.clone());
        registry.register(
            "objects_parked",
            "Objects that are on no node",
            self.parked.clone(),
        );
        registry.register(
            "restored_objects",
            "Parked objects brought to the nodes",
            self.restored.clone(),
        );
        for (name, help, counter) in [
            (
                "demoted_objects",
                "Objects moved to a farther class of nodes",
                &self.demoted,
            ),
            (
                "promoted_objects",
                "Objects moved to a nearer class of nodes",
                &self.promoted,
            ),
            (
                "demotion_failures",
                "Cold objects that no farther class took",
                &self.demotion_failures,
            ),
            (
                "evicted_before_backup",
                "Objects evicted before the backup that their policy asks for",
                &self.evicted_before_backup,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }
        let help = "1 while requests to the backing store fail";
        registry.register("store_failing", help, self.store_failing.clone());
        let help = "1 while the backing store is out of space";
        registry.register("store_full", help, self.store_full.clone());
        let help = "1 while the file of the policies cannot be used, and they are as before";
        registry.register("policies_stale", help, self.policies_stale.clone());
    }
}
