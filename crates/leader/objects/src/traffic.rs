//! Measures the reads and writes of clients. Background work yields to them, and the metrics export them.
//!
//! Small values are served hundreds of thousands of times per second, so their counters are
//! per-thread or updated in batches.

mod per_thread_counter;

use infinicache_daemon::{metrics::ByResult, register_metrics};
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};

use self::per_thread_counter::PerThreadCounter;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByDirection {
    direction: &'static str,
}

/// The counters of reads and transferred bytes.
#[derive(Debug)]
pub struct Traffic {
    bytes: Family<ByDirection, PerThreadCounter>,
    bytes_in: PerThreadCounter,
    bytes_out: PerThreadCounter,
    relayed: Counter,
    writes: PerThreadCounter,
    reads: Family<ByResult, Counter>,
    hits: Counter,
    misses: Counter,
    lost: Counter,
    leased: Counter,
    small_reads: Family<ByResult, PerThreadCounter>,
    small_hits: PerThreadCounter,
    small_misses: PerThreadCounter,
}

impl Default for Traffic {
    fn default() -> Self {
        let bytes = Family::<ByDirection, PerThreadCounter>::default();
        let moved = |direction| bytes.get_or_create_owned(&ByDirection { direction });
        let reads = Family::<ByResult, Counter>::default();
        let read = |result| reads.get_or_create_owned(&ByResult { result });
        let small_reads = Family::<ByResult, PerThreadCounter>::default();
        let small_read = |result| small_reads.get_or_create_owned(&ByResult { result });
        Self {
            bytes_in: moved("in"),
            bytes_out: moved("out"),
            bytes,
            relayed: Counter::default(),
            writes: PerThreadCounter::default(),
            hits: read("hit"),
            misses: read("miss"),
            lost: read("lost"),
            leased: Counter::default(),
            reads,
            small_hits: small_read("hit"),
            small_misses: small_read("miss"),
            small_reads,
        }
    }
}

impl Traffic {
    pub(crate) fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            bytes: "value" in Bytes, "Value bytes received from and sent to clients";
            relayed: "relayed" in Bytes, "Bytes relayed for smart clients, in both directions";
            writes: "writes", "Values written, including those fetched from origins";
            reads: "reads", "Reads by result: hit, miss or lost";
            leased: "leased_reads", "Reads that gateways and fronts served without asking the leader";
            small_reads: "small_reads", "Lookups of small values in the hot cache, by result";
        }
    }

    /// Counts a write of a client.
    pub fn record_write(&self) {
        self.writes.inc_by(1);
    }

    /// Returns the number of writes so far.
    pub fn writes(&self) -> u64 {
        self.writes.get()
    }

    /// Counts a batch of reads.
    pub fn add_reads(&self, hits: u64, misses: u64) {
        self.hits.inc_by(hits);
        self.misses.inc_by(misses);
    }

    /// Counts reads under key leases, which are hits.
    pub fn add_leased_reads(&self, count: u64) {
        self.leased.inc_by(count);
        self.hits.inc_by(count);
    }

    /// Counts value bytes received from a client.
    pub(crate) fn add_bytes_in(&self, bytes: u64) {
        self.bytes_in.inc_by(bytes);
    }

    /// Counts value bytes sent to a client.
    pub fn add_bytes_out(&self, bytes: u64) {
        self.bytes_out.inc_by(bytes);
    }

    /// Counts bytes relayed in either direction.
    pub fn relayed(&self, bytes: u64) {
        self.relayed.inc_by(bytes);
    }

    /// Counts a read as a hit or a miss.
    pub fn read(&self, hit: bool) {
        if hit {
            self.hits.inc();
        } else {
            self.misses.inc();
        }
    }

    /// Counts a read of a lost value.
    pub(crate) fn read_lost(&self) {
        self.lost.inc();
    }

    /// Counts the lookup of a small value in the hot cache.
    pub(crate) fn small_read(&self, hit: bool) {
        if hit {
            self.small_hits.inc();
        } else {
            self.small_misses.inc();
        }
    }

    /// Returns the numbers of hits and misses.
    pub fn reads(&self) -> (u64, u64) {
        (self.hits.get(), self.misses.get())
    }

    /// Returns the value bytes received and sent.
    pub fn value_bytes(&self) -> (u64, u64) {
        (self.bytes_in.get(), self.bytes_out.get())
    }

    /// Returns the total bytes transferred for clients, including relayed bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes_in.get() + self.bytes_out.get() + self.relayed.get()
    }
}
