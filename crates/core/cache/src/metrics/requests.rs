//! Metrics of requests: what clients ask for and get.
//!
//! A small value is given out hundreds of thousands of times a second, so what is counted for
//! each of them is counted by each thread for itself, or for many at once.

use infinicache_daemon::{metrics::ByResult, register_metrics};
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};

use crate::{hot_cache::Lookups, per_thread_counter::PerThreadCounter};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByDirection {
    direction: &'static str,
}

/// The counters of what is served.
#[derive(Debug)]
pub(crate) struct RequestMetrics {
    bytes: Family<ByDirection, PerThreadCounter>,
    taken_in: PerThreadCounter,
    given_out: PerThreadCounter,
    relayed: Counter,
    writes: PerThreadCounter,
    reads: Family<ByResult, Counter>,
    hits: Counter,
    misses: Counter,
    lost: Counter,
    small_reads: Family<ByResult, PerThreadCounter>,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        let bytes = Family::<ByDirection, PerThreadCounter>::default();
        let moved = |direction| bytes.get_or_create_owned(&ByDirection { direction });
        let reads = Family::<ByResult, Counter>::default();
        let read = |result| reads.get_or_create_owned(&ByResult { result });
        Self {
            taken_in: moved("in"),
            given_out: moved("out"),
            bytes,
            relayed: Counter::default(),
            writes: PerThreadCounter::default(),
            hits: read("hit"),
            misses: read("miss"),
            lost: read("lost"),
            reads,
            small_reads: Family::default(),
        }
    }
}

impl RequestMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            bytes: "value" in Bytes, "Value bytes received from and sent to clients";
            relayed: "relayed" in Bytes, "Bytes relayed for smart clients, in both directions";
            writes: "writes", "Values written, including those fetched from origins";
            reads: "reads", "Reads by result: hit, miss or lost";
            small_reads: "small_reads", "Lookups of small values in the hot cache, by result";
        }
    }

    pub(crate) fn record_write(&self) {
        self.writes.inc_by(1);
    }

    pub(crate) fn writes(&self) -> u64 {
        self.writes.get()
    }

    /// Counts a batch of reads.
    pub(crate) fn add_reads(&self, hits: u64, misses: u64) {
        self.hits.inc_by(hits);
        self.misses.inc_by(misses);
    }

    /// Bytes of values came in.
    pub(crate) fn taken_in(&self, bytes: u64) {
        self.taken_in.inc_by(bytes);
    }

    /// Bytes of values went out.
    pub(crate) fn given_out(&self, bytes: u64) {
        self.given_out.inc_by(bytes);
    }

    /// Bytes of units were relayed, either way.
    pub(crate) fn relayed(&self, bytes: u64) {
        self.relayed.inc_by(bytes);
    }

    /// A read found its value, or did not.
    pub(crate) fn read(&self, hit: bool) {
        if hit {
            self.hits.inc();
        } else {
            self.misses.inc();
        }
    }

    /// A read found its value lost.
    pub(crate) fn read_lost(&self) {
        self.lost.inc();
    }

    /// Where reads of small values are counted.
    pub(crate) fn hot_cache_lookups(&self) -> Lookups {
        let of = |result| self.small_reads.get_or_create_owned(&ByResult { result });
        Lookups {
            hits: of("hit"),
            misses: of("miss"),
        }
    }

    /// Reads that were a hit, and that were a miss.
    pub(crate) fn reads(&self) -> (u64, u64) {
        (self.hits.get(), self.misses.get())
    }

    /// Bytes of values in and out.
    pub(crate) fn value_bytes(&self) -> (u64, u64) {
        (self.taken_in.get(), self.given_out.get())
    }

    /// Bytes that have been moved for clients.
    pub(crate) fn bytes(&self) -> u64 {
        self.taken_in.get() + self.given_out.get() + self.relayed.get()
    }
}
