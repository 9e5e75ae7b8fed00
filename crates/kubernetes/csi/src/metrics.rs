//! The plug-in's Prometheus metrics.

use infinicache_daemon::{
    exposition,
    metrics::{ByReason, counters_by_reason, wait_histogram},
    process_metrics, register_metrics,
};
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};

use crate::{failure::Failure, ledger::Totals};

/// The metrics of a plug-in.
pub(crate) struct PluginMetrics {
    pub(crate) mounts: Counter,
    pub(crate) mount_time: Histogram,
    failures: Family<ByReason, Counter>,
    pub(crate) fetched: Counter,
    pub(crate) evicted: Counter,
    pub(crate) indirect_fills: Counter,
    in_use: Gauge,
    unused: Gauge,
    limit: Gauge,
}

impl PluginMetrics {
    pub(crate) fn new() -> Self {
        Self {
            failures: counters_by_reason(&Failure::REASONS),
            mounts: Counter::default(),
            mount_time: wait_histogram(),
            fetched: Counter::default(),
            evicted: Counter::default(),
            indirect_fills: Counter::default(),
            in_use: Gauge::default(),
            unused: Gauge::default(),
            limit: Gauge::default(),
        }
    }

    pub(crate) fn count_failure(&self, failure: &Failure) {
        let reason = failure.reason();
        self.failures.get_or_create(&ByReason { reason }).inc();
    }

    /// Renders the metrics in the Prometheus text format, with the store's `totals`.
    pub(crate) fn render(&self, totals: &Totals) -> String {
        let as_gauge = |bytes: u64| bytes.try_into().unwrap_or(i64::MAX);
        self.in_use.set(as_gauge(totals.in_use));
        self.unused.set(as_gauge(totals.unused));
        self.limit.set(as_gauge(totals.limit));
        let mut registry = Registry::with_prefix("infinicache_csi");
        register_metrics!(registry, self;
            mounts: "mounts", "Volumes that were mounted";
            mount_time: "mount" in Seconds, "Time from the first call for a volume until it was mounted";
            failures: "failures", "Calls for a volume that failed";
            fetched: "fetched" in Bytes, "Files that were fetched from caches";
            evicted: "evicted" in Bytes, "Unused files that were deleted to make room";
            indirect_fills: "indirect_fills", "Volumes whose bytes passed through a proxy because no node was reachable";
            in_use: "in_use" in Bytes, "Files that volumes use or wait for";
            unused: "unused" in Bytes, "Files that may be evicted";
            limit: "limit" in Bytes, "Limit on all files";
        );
        process_metrics() + &exposition::text(&registry)
    }
}
