//! A counter that many threads add to for every request, as Java's `LongAdder`.
//!
//! Threads that add to one word pass its cache line from core to core, which takes longer than to
//! find a small value. Here each adds to a summand of its own, and a reader sums them up.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use prometheus_client::metrics::counter::{Atomic, Counter};

/// More threads than this share summands.
const SUMMANDS: usize = 16;

/// A counter of Prometheus in summands. What `inc` and `inc_by` return is the count of one summand.
pub(crate) type PerThreadCounter = Counter<u64, Summands>;

/// The parts of a count.
#[derive(Debug, Default)]
pub(crate) struct Summands([Summand; SUMMANDS]);

/// Processors fetch lines of 64 bytes in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Summand(AtomicU64);

impl Atomic<u64> for Summands {
    fn inc(&self) -> u64 {
        self.inc_by(1)
    }

    fn inc_by(&self, more: u64) -> u64 {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static OWN: usize = THREADS.fetch_add(1, Relaxed) % SUMMANDS);
        OWN.with(|own| self.0[*own].0.fetch_add(more, Relaxed))
    }

    fn get(&self) -> u64 {
        self.0.iter().map(|it| it.0.load(Relaxed)).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn nothing_is_lost_that_more_threads_add_than_there_are_summands() {
        let counter = PerThreadCounter::default();
        thread::scope(|threads| {
            for _ in 0..2 * SUMMANDS {
                threads.spawn(|| {
                    for _ in 0..1000 {
                        counter.inc();
                        counter.inc_by(2);
                    }
                });
            }
        });
        assert_eq!(counter.get(), 2 * SUMMANDS as u64 * 3000);
    }
}
