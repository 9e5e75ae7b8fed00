//! A sharded counter for values that many threads update on every request, like Java's `LongAdder`.
//!
//! Threads that add to one word bounce its cache line between cores, which takes longer than
//! looking up a small value. Here each thread adds to its own shard, and a reader sums the shards.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// The number of shards. Additional threads share them.
const SHARDS: usize = 16;

/// A counter that is cheap to increment from many threads.
#[derive(Debug, Default)]
pub struct ShardedCounter([Shard; SHARDS]);

/// One shard. It is aligned to 128 bytes because CPUs fetch 64-byte cache lines in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard(AtomicU64);

impl ShardedCounter {
    /// Adds `more`, and returns the previous count of this thread's shard.
    #[inline]
    pub fn add(&self, more: u64) -> u64 {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static OWN: usize = THREADS.fetch_add(1, Relaxed) % SHARDS);
        OWN.with(|own| self.0[*own].0.fetch_add(more, Relaxed))
    }

    /// Returns the sum of all shards.
    pub fn get(&self) -> u64 {
        self.0.iter().map(|it| it.0.load(Relaxed)).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn counts_exactly_with_more_threads_than_shards() {
        let counter = ShardedCounter::default();
        thread::scope(|threads| {
            for _ in 0..2 * SHARDS {
                threads.spawn(|| {
                    for _ in 0..1000 {
                        counter.add(1);
                        counter.add(2);
                    }
                });
            }
        });
        assert_eq!(counter.get(), 2 * SHARDS as u64 * 3000);
    }
}
