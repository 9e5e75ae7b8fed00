//! Measures the reads and writes of clients. Background work yields to them, and the metrics read them when scraped.
//!
//! Small values are served hundreds of thousands of times per second, so each thread has its own counters.

use std::fmt;

use infinicache_host::counter::ShardedCounter;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter},
    registry::Unit,
};

/// The counts of reads, writes and transferred bytes.
#[derive(Debug, Default)]
pub struct Traffic {
    bytes_in: ShardedCounter,
    bytes_out: ShardedCounter,
    relayed: ShardedCounter,
    writes: ShardedCounter,
    hits: ShardedCounter,
    misses: ShardedCounter,
    lost: ShardedCounter,
    leased: ShardedCounter,
    small_hits: ShardedCounter,
    small_misses: ShardedCounter,
}

impl Collector for Traffic {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let bytes = Some(&Unit::Bytes);
        for (name, unit, help, count) in [
            (
                "relayed",
                bytes,
                "Bytes relayed for smart clients, in both directions.",
                &self.relayed,
            ),
            (
                "writes",
                None,
                "Values written, including those fetched from origins.",
                &self.writes,
            ),
            (
                "leased_reads",
                None,
                "Reads that gateways and fronts served without asking the leader.",
                &self.leased,
            ),
        ] {
            let metric = encoder.encode_descriptor(name, help, unit, MetricType::Counter)?;
            ConstCounter::new(count.get()).encode(metric)?;
        }
        let mut family = |name, unit, help, label, counts: &[(&str, &ShardedCounter)]| {
            let mut metric = encoder.encode_descriptor(name, help, unit, MetricType::Counter)?;
            counts.iter().try_for_each(|(value, count)| {
                ConstCounter::new(count.get()).encode(metric.encode_family(&[(label, *value)])?)
            })
        };
        family(
            "value",
            bytes,
            "Value bytes received from and sent to clients.",
            "direction",
            &[("in", &self.bytes_in), ("out", &self.bytes_out)],
        )?;
        family(
            "reads",
            None,
            "Reads by result: hit, miss or lost.",
            "result",
            &[
                ("hit", &self.hits),
                ("miss", &self.misses),
                ("lost", &self.lost),
            ],
        )?;
        family(
            "small_reads",
            None,
            "Lookups of small values in the hot cache, by result.",
            "result",
            &[("hit", &self.small_hits), ("miss", &self.small_misses)],
        )
    }
}

impl Traffic {
    /// Counts a write of a client.
    pub fn record_write(&self) {
        self.writes.add(1);
    }

    /// Returns the number of writes so far.
    pub fn writes(&self) -> u64 {
        self.writes.get()
    }

    /// Counts a batch of reads.
    pub fn add_reads(&self, hits: u64, misses: u64) {
        self.hits.add(hits);
        self.misses.add(misses);
    }

    /// Counts reads under key leases, which are hits.
    pub fn add_leased_reads(&self, count: u64) {
        self.leased.add(count);
        self.hits.add(count);
    }

    /// Counts value bytes received from a client.
    pub(crate) fn add_bytes_in(&self, bytes: u64) {
        self.bytes_in.add(bytes);
    }

    /// Counts value bytes sent to a client.
    pub fn add_bytes_out(&self, bytes: u64) {
        self.bytes_out.add(bytes);
    }

    /// Counts bytes relayed in either direction.
    pub fn relayed(&self, bytes: u64) {
        self.relayed.add(bytes);
    }

    /// Counts a read as a hit or a miss.
    pub fn read(&self, hit: bool) {
        if hit {
            self.hits.add(1);
        } else {
            self.misses.add(1);
        }
    }

    /// Counts a read of a lost value.
    pub(crate) fn read_lost(&self) {
        self.lost.add(1);
    }

    /// Counts the lookup of a small value in the hot cache.
    pub(crate) fn small_read(&self, hit: bool) {
        if hit {
            self.small_hits.add(1);
        } else {
            self.small_misses.add(1);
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
