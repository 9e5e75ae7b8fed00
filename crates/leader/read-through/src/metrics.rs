//! Metrics of keys that have an origin. The leader counts them for all proxies and fronts.

use std::hash::Hash;

use infinicache_daemon::{metrics::ByResult, register_metrics};
use infinicache_wire::{
    cache_report::OriginReport,
    read_sources::{Delivered, ReadSource, SourceBytes},
};
use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};

/// The counters of reads and their bytes, as hits and misses.
#[derive(Debug)]
pub(crate) struct ReadCounters {
    pub(crate) hits: Counter,
    pub(crate) misses: Counter,
    pub(crate) hit_bytes: Counter,
    pub(crate) miss_bytes: Counter,
}

impl ReadCounters {
    /// Takes the counters from two families. `labels` returns the labels for a result.
    pub(crate) fn new<Labels: Clone + Hash + Eq>(
        reads: &Family<Labels, Counter>,
        bytes: &Family<Labels, Counter>,
        labels: impl Fn(&'static str) -> Labels,
    ) -> Self {
        Self {
            hits: reads.get_or_create_owned(&labels("hit")),
            misses: reads.get_or_create_owned(&labels("miss")),
            hit_bytes: bytes.get_or_create_owned(&labels("hit")),
            miss_bytes: bytes.get_or_create_owned(&labels("miss")),
        }
    }

    pub(crate) fn add(&self, counts: &Delivered) {
        let missed = counts.bytes[ReadSource::Origin];
        add(&self.hits, counts.hits);
        add(&self.misses, counts.misses);
        add(&self.hit_bytes, counts.bytes.total() - missed);
        add(&self.miss_bytes, missed);
    }
}

/// Skips the write for 0, because all event loops share the counter.
fn add(counter: &Counter, value: u64) {
    if value > 0 {
        counter.inc_by(value);
    }
}

/// The counters of reads through to origins.
#[derive(Debug)]
pub(crate) struct OriginMetrics {
    requests: Family<ByResult, Counter>,
    bytes: Family<ByResult, Counter>,
    /// The counters of those two families.
    pub(crate) reads: ReadCounters,
    /// Unlike the others, it also covers mirrors, and buckets without an origin.
    source_bytes: Family<[(&'static str, &'static str); 1], Counter>,
    /// Its counters, in the order of [`ReadSource::ALL`].
    source_counters: [Counter; 4],
    pub(crate) fetched_bytes: Counter,
    pub(crate) errors: Counter,
    pub(crate) revalidations: Counter,
    pub(crate) listed: Counter,
    pub(crate) listings: Counter,
    pub(crate) stale_reads: Counter,
}

impl Default for OriginMetrics {
    fn default() -> Self {
        let requests = Family::default();
        let bytes = Family::default();
        let source_bytes = Family::default();
        let counter_of =
            |source: ReadSource| source_bytes.get_or_create_owned(&[("source", source.name())]);
        Self {
            reads: ReadCounters::new(&requests, &bytes, |result| ByResult { result }),
            requests,
            bytes,
            source_counters: ReadSource::ALL.map(counter_of),
            source_bytes,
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
            requests: "read_through_requests", "Reads of origins' objects: a hit if all their bytes were cached, else a miss";
            bytes: "read_through" in Bytes, "Bytes of those reads: a miss for each that an origin had to send, else a hit";
            source_bytes: "read_source" in Bytes, "Bytes that clients have read of buckets, mirrors and origins, by where they came from";
            fetched_bytes: "read_through_fetched" in Bytes, "Bytes that all proxies and fronts received from origins";
            errors: "read_through_errors", "Fetches from origins that failed after all retries";
            revalidations: "read_through_revalidations", "Cached objects that their origin confirmed to be unchanged";
            listed: "read_through_listed", "Cached objects that a listing confirmed to be unchanged";
            listings: "read_through_listings", "Listings that the cache sent instead of revalidating many objects";
            stale_reads: "read_through_stale", "Lookups and listings that were answered without revalidation because the origin was unavailable";
        }
    }

    pub(crate) fn add_sources(&self, bytes: &SourceBytes) {
        for (counter, source) in self.source_counters.iter().zip(ReadSource::ALL) {
            add(counter, bytes[source]);
        }
    }

    pub(crate) fn sources(&self) -> SourceBytes {
        let mut bytes = SourceBytes::default();
        for (counter, source) in self.source_counters.iter().zip(ReadSource::ALL) {
            bytes[source] = counter.get();
        }
        bytes
    }

    pub(crate) fn report(&self) -> OriginReport {
        OriginReport {
            hits: self.reads.hits.get(),
            misses: self.reads.misses.get(),
            hit_bytes: self.reads.hit_bytes.get(),
            miss_bytes: self.reads.miss_bytes.get(),
            fetched_bytes: self.fetched_bytes.get(),
            errors: self.errors.get(),
            revalidations: self.revalidations.get(),
            stale_reads: self.stale_reads.get(),
        }
    }
}
