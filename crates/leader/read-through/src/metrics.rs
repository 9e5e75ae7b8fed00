//! Metrics of keys that have an origin. The leader counts them for all proxies and fronts.

use infinicache_daemon::{
    metrics::{ByResult, counters_by_result},
    register_metrics,
};
use infinicache_wire::cache_report::OriginReport;
use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};

const HIT: ByResult = ByResult { result: "hit" };
const MISS: ByResult = ByResult { result: "miss" };

/// The counters of reads through to origins.
#[derive(Debug)]
pub(crate) struct OriginMetrics {
    reads: Family<ByResult, Counter>,
    bytes: Family<ByResult, Counter>,
    pub(crate) fetched_bytes: Counter,
    pub(crate) errors: Counter,
    pub(crate) revalidations: Counter,
    pub(crate) listed: Counter,
    pub(crate) listings: Counter,
    pub(crate) stale_reads: Counter,
}

impl Default for OriginMetrics {
    fn default() -> Self {
        Self {
            reads: counters_by_result(&[HIT.result, MISS.result]),
            bytes: counters_by_result(&[HIT.result, MISS.result]),
            fetched_bytes: Counter::default(),
            errors: Counter::default(),
            revalidations: Counter::default(),
            listed: Counter::default(),
            listings: Counter::default(),
            stale_reads: Counter::default(),
        }
    }
}

impl OriginMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            reads: "read_through_requests", "Reads of origins' objects: a hit if all their bytes were cached, else a miss";
            bytes: "read_through" in Bytes, "Bytes that those reads requested, by whether they were cached";
            fetched_bytes: "read_through_fetched" in Bytes, "Bytes that all proxies and fronts received from origins";
            errors: "read_through_errors", "Fetches from origins that failed after all retries";
            revalidations: "read_through_revalidations", "Cached objects that their origin confirmed to be unchanged";
            listed: "read_through_listed", "Cached objects that a listing confirmed to be unchanged";
            listings: "read_through_listings", "Listings that the cache sent instead of revalidating many objects";
            stale_reads: "read_through_stale", "Lookups and listings that were answered without revalidation because the origin was unavailable";
        }
    }

    /// Counts a read of `length` bytes, of which `missing` were not cached.
    pub(crate) fn read(&self, length: u64, missing: u64) {
        let result = if missing == 0 { &HIT } else { &MISS };
        self.reads.get_or_create(result).inc();
        self.bytes.get_or_create(&HIT).inc_by(length - missing);
        if missing > 0 {
            self.bytes.get_or_create(&MISS).inc_by(missing);
        }
    }

    /// Counts reads of `bytes` in all that needed nothing from an origin.
    pub(crate) fn add_hits(&self, count: u64, bytes: u64) {
        self.reads.get_or_create(&HIT).inc_by(count);
        self.bytes.get_or_create(&HIT).inc_by(bytes);
    }

    pub(crate) fn report(&self) -> OriginReport {
        let get = |family: &Family<_, Counter>, result| family.get_or_create(result).get();
        OriginReport {
            hits: get(&self.reads, &HIT),
            misses: get(&self.reads, &MISS),
            hit_bytes: get(&self.bytes, &HIT),
            miss_bytes: get(&self.bytes, &MISS),
            fetched_bytes: self.fetched_bytes.get(),
            errors: self.errors.get(),
            revalidations: self.revalidations.get(),
            stale_reads: self.stale_reads.get(),
        }
    }
}
