//! A Prometheus counter for values that many threads update on every request.

use infinicache_host::counter::ShardedCounter;
use prometheus_client::metrics::counter::{Atomic, Counter};

/// A sharded Prometheus counter. `inc` and `inc_by` return the previous count of one shard only.
pub(crate) type PerThreadCounter = Counter<u64, Shards>;

/// The shards of a counter.
#[derive(Debug, Default)]
pub(crate) struct Shards(ShardedCounter);

impl Atomic<u64> for Shards {
    fn inc(&self) -> u64 {
        self.0.add(1)
    }

    fn inc_by(&self, more: u64) -> u64 {
        self.0.add(more)
    }

    fn get(&self) -> u64 {
        self.0.get()
    }
}
