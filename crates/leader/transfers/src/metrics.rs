//! Metrics of bulk transfers.

use infinicache_daemon::register_metrics;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

/// The metric families.
#[derive(Debug, Default)]
pub(crate) struct TransferMetrics {
    bytes: Family<[(&'static str, &'static str); 1], Counter>,
    pub(crate) failures: Counter,
    pub(crate) workers: Gauge,
}

impl TransferMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        self.count(false, 0);
        self.count(true, 0);
        register_metrics! { registry, self;
            bytes: "transfer" in Bytes, "Size of finished bulk transfers, by the process that ran them: leader or worker";
            failures: "transfer_failures", "Bulk transfers that a worker failed, and that the leader repeated";
            workers: "transfer_workers", "Proxies and fronts that take bulk transfers";
        }
    }

    pub(crate) fn count(&self, is_by_worker: bool, bytes: u64) {
        let process = if is_by_worker { "worker" } else { "leader" };
        self.bytes
            .get_or_create(&[("process", process)])
            .inc_by(bytes);
    }
}
