//! Metrics of each bucket and mirror.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use infinicache_daemon::register_metrics;
use infinicache_wire::cache_report::CollectionReport;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

use super::Collection;

type Labels = [(&'static str, String); 2];
type ResultLabels = [(&'static str, String); 3];

/// The metric families. The leader counts for all proxies and fronts.
#[derive(Debug, Default)]
pub(crate) struct CollectionMetrics {
    stored: Family<Labels, Gauge<u64, AtomicU64>>,
    reads: Family<ResultLabels, Counter>,
    read_bytes: Family<ResultLabels, Counter>,
    fetched: Family<Labels, Counter>,
    /// In the order of the collections.
    each: Vec<Counters>,
    has_sizes: AtomicBool,
}

/// The metrics of one collection.
#[derive(Debug)]
pub(crate) struct Counters {
    collection: Collection,
    stored: Gauge<u64, AtomicU64>,
    /// Hits and misses.
    reads: [Counter; 2],
    read_bytes: [Counter; 2],
    pub(crate) fetched: Counter,
}

impl CollectionMetrics {
    pub(crate) fn new(collections: &[Collection]) -> Self {
        let mut metrics = Self::default();
        for collection in collections {
            let kind = || ("kind", collection.kind().to_owned());
            let name = || ("name", collection.name().to_owned());
            let by_result = |family: &Family<ResultLabels, Counter>| {
                let labels = |result: &str| [kind(), name(), ("result", result.to_owned())];
                ["hit", "miss"].map(|it| family.get_or_create(&labels(it)).clone())
            };
            let counters = Counters {
                collection: collection.clone(),
                stored: metrics.stored.get_or_create(&[kind(), name()]).clone(),
                reads: by_result(&metrics.reads),
                read_bytes: by_result(&metrics.read_bytes),
                fetched: metrics.fetched.get_or_create(&[kind(), name()]).clone(),
            };
            metrics.each.push(counters);
        }
        metrics
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            stored: "collection_stored" in Bytes, "Size of what a bucket or mirror has on the nodes";
            reads: "collection_reads", "Reads of a bucket or mirror: a hit if all their bytes were cached, else a miss";
            read_bytes: "collection_read" in Bytes, "Bytes that those reads requested, by whether they were cached";
            fetched: "collection_fetched" in Bytes, "Bytes that a bucket or mirror has received from its origin";
        }
    }

    pub(crate) fn all(&self) -> &[Counters] {
        &self.each
    }

    /// Sets the stored bytes of each collection, in the order of [`Self::all`].
    pub(crate) fn set_sizes(&self, sizes: Vec<u64>) {
        for (counters, bytes) in self.each.iter().zip(sizes) {
            counters.stored.set(bytes);
        }
        self.has_sizes.store(true, Ordering::Release);
    }

    /// Returns the index in [`Self::all`] of the collection of a stored key.
    pub(crate) fn index_of(&self, key: &[u8]) -> Option<usize> {
        self.each.iter().position(|it| it.collection.contains(key))
    }

    /// Returns the metrics of the collection of a stored key.
    pub(crate) fn of(&self, key: &[u8]) -> Option<&Counters> {
        Some(&self.each[self.index_of(key)?])
    }

    pub(crate) fn report(&self) -> Vec<CollectionReport> {
        let is_size_unknown = !self.has_sizes.load(Ordering::Acquire);
        let report = |it: &Counters| CollectionReport {
            kind: it.collection.kind().to_owned(),
            name: it.collection.name().to_owned(),
            stored_bytes: it.stored.get(),
            is_size_unknown,
            hits: it.reads[0].get(),
            misses: it.reads[1].get(),
            hit_bytes: it.read_bytes[0].get(),
            miss_bytes: it.read_bytes[1].get(),
            fetched_bytes: it.fetched.get(),
        };
        self.each.iter().map(report).collect()
    }
}

impl Counters {
    /// Counts a read of `length` bytes, of which `missing` were not cached.
    pub(crate) fn read(&self, length: u64, missing: u64) {
        self.reads[usize::from(missing > 0)].inc();
        self.read_bytes[0].inc_by(length.saturating_sub(missing));
        self.read_bytes[1].inc_by(missing);
    }

    /// Counts reads of `bytes` in all that were cached.
    pub(crate) fn add_hits(&self, count: u64, bytes: u64) {
        self.reads[0].inc_by(count);
        self.read_bytes[0].inc_by(bytes);
    }

    /// Counts a read of a key that does not exist.
    pub(crate) fn absent(&self) {
        self.reads[1].inc();
    }
}
