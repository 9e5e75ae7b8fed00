//! Metrics of the backing store.

use std::sync::atomic::AtomicU64;

use infinicache_daemon::register_metrics;
use infinicache_store::StoreMetrics;
use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

type Level = Gauge<u64, AtomicU64>;

/// The metrics of backups and restores.
#[derive(Debug, Default)]
pub(crate) struct ParkingMetrics {
    pub(crate) requests: StoreMetrics,
    pub(crate) backed_up: Level,
    pub(crate) backed_up_bytes: Level,
    pub(crate) backup_lag: Level,
    pub(crate) restored: Counter,
    pub(crate) store_failing: Level,
    pub(crate) store_full: Level,
}

impl ParkingMetrics {
    pub(crate) fn new(requests: StoreMetrics) -> Self {
        Self {
            requests,
            ..Self::default()
        }
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        self.requests.register(registry);
        register_metrics! { registry, self;
            backed_up: "objects_backed_up", "Objects with a copy in the backing store";
            backed_up_bytes: "objects_backed_up" in Bytes, "Size of the values in the backing store";
            backup_lag: "backup_lag" in Seconds, "How long the oldest pending backup has been due";
            restored: "restored_objects", "Parked objects restored to the nodes";
            store_failing: "store_failing", "1 while requests to the backing store fail";
            store_full: "store_full", "1 while the backing store is out of space";
        }
    }
}
