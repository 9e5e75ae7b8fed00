//! The wall clock of a pool.
//!
//! Expiry times and epochs are based on this clock. Every leader sends its reading to its members,
//! and a newer leader whose host clock is behind continues from there. Expired values therefore
//! stay expired, and newer epochs are larger.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use infinicache_host::{clock, fail_point};

/// The wall clock of a pool. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct PoolClock {
    /// The lag of the host's clock behind that of a previous leader, in milliseconds.
    behind: Arc<AtomicU64>,
}

impl PoolClock {
    /// Returns the milliseconds since the Unix epoch, never less than a previous leader reported.
    pub fn unix_ms(&self) -> u64 {
        clock::unix_ms().saturating_add(self.behind.load(Relaxed))
    }

    /// Advances the clock to at least `reported_ms`, a time that a previous leader reported.
    pub fn not_before(&self, reported_ms: u64) {
        if fail_point("told_time") {
            return;
        }
        let behind = reported_ms.saturating_sub(clock::unix_ms());
        self.behind.fetch_max(behind, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    #[test]
    fn clock_continues_from_latest_reported_time() {
        let (clock, reported) = (PoolClock::default(), clock::unix_ms() + HOUR);
        clock.not_before(reported);
        clock.not_before(reported - HOUR / 2);
        assert!((reported..reported + HOUR / 2).contains(&clock.unix_ms()));
    }

    #[test]
    fn host_clock_is_used_if_it_is_ahead() {
        let clock = PoolClock::default();
        clock.not_before(clock::unix_ms() - HOUR);
        assert!(clock.unix_ms() < clock::unix_ms() + HOUR / 2);
    }
}
