//! Metrics of each bucket and mirror.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use infinicache_daemon::register_metrics;
use infinicache_wire::cache_report::CollectionReport;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

use super::Collection;
use crate::metrics::ReadCounters;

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
    pub(crate) reads: ReadCounters,
    pub(crate) fetched: Counter,
}

impl CollectionMetrics {
    pub(crate) fn new(collections: &[Collection]) -> Self {
        let mut metrics = Self::default();
        for collection in collections {
            let kind = || ("kind", collection.kind().to_owned());
            let name = || ("name", collection.name().to_owned());
            let labels = |result: &str| [kind(), name(), ("result", result.to_owned())];
            let counters = Counters {
                collection: collection.clone(),
                stored: metrics.stored.get_or_create(&[kind(), name()]).clone(),
                reads: ReadCounters::new(&metrics.reads, &metrics.read_bytes, labels),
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
            read_bytes: "collection_read" in Bytes, "Bytes of those reads: a miss for each that the origin had to send, else a hit";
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
            hits: it.reads.hits.get(),
            misses: it.reads.misses.get(),
            hit_bytes: it.reads.hit_bytes.get(),
            miss_bytes: it.reads.miss_bytes.get(),
            fetched_bytes: it.fetched.get(),
        };
        self.each.iter().map(report).collect()
    }
}
