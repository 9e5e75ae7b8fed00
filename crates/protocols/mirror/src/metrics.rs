//! The counters of the mirrors.

use infinicache_daemon::{
    metrics::{ByResult, counters_by_result},
    register_metrics,
};
use infinicache_origin::OriginMetrics;
use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};

/// The counters of all mirrors of a process. Clones share them.
#[derive(Clone, Debug)]
pub struct MirrorMetrics {
    reads: Family<ByResult, Counter>,
    pub(crate) stale: Counter,
    pub(crate) mismatches: Counter,
    pub(crate) bypassed: Counter,
    pub(crate) upstream: OriginMetrics,
}

impl Default for MirrorMetrics {
    fn default() -> Self {
        Self {
            reads: counters_by_result(&["hit", "miss"]),
            stale: Counter::default(),
            mismatches: Counter::default(),
            bypassed: Counter::default(),
            upstream: OriginMetrics::default(),
        }
    }
}

impl MirrorMetrics {
    /// Registers the metrics in `registry`, whose prefix should name the mirror.
    pub fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            reads: "reads", "Reads of files, manifests and blobs; a hit if all of it was cached";
            stale: "stale_answers", "Answers served from the cache because the upstream failed or was slow";
            mismatches: "digest_mismatches", "Downloads that did not match their digest";
            bypassed: "bypassed" in Bytes, "Bytes streamed from upstream because the cache did not respond";
        }
        self.upstream.register(registry);
    }

    pub(crate) fn record_read(&self, is_hit: bool) {
        let result = if is_hit { "hit" } else { "miss" };
        self.reads.get_or_create(&ByResult { result }).inc();
    }
}
