//! Tracks when an object was last used.

use std::{
    cell::Cell,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_wire::Version;

/// The time of an object's creation or last use, and a bit that is set if it was used since
/// eviction last considered it.
#[derive(Debug)]
pub struct ReferenceBit {
    /// The eviction order: the lowest stamp is evicted first.
    stamp: AtomicU64,
    /// Bit 0 is the reference bit. The other bits hold the time of the last use, in seconds.
    used: AtomicU32,
    /// True if a read under this leader has found the object.
    was_read: AtomicBool,
}

const BIT: u32 = 1;

/// The lowest stamp that this process assigns to a use.
const FIRST_STAMP: u64 = 1 << 62;

/// The lowest stamp of a recovered object. Rejected ones have lower stamps, in reverse order.
pub(crate) const FIRST_ACCEPTED: u64 = 1 << 61;

/// The lowest stamp of a rejected object. Those that are [ranked first](ReferenceBit::rank_first) have
/// lower ones.
const FIRST_REJECTED: u64 = 1 << 60;

impl ReferenceBit {
    /// Creates the state of a new object.
    pub(crate) fn new() -> Self {
        Self {
            stamp: next_stamp().into(),
            used: second().into(),
            was_read: false.into(),
        }
    }

    /// Records a use.
    pub fn set(&self) {
        self.stamp.store(next_stamp(), Relaxed);
        self.used.store(second() | BIT, Relaxed);
    }

    /// Records a use that is a read.
    pub fn set_read(&self) {
        self.set();
        self.was_read.store(true, Relaxed);
    }

    /// Records a use that is no read, and forgets the earlier reads.
    pub fn set_unread(&self) {
        self.set();
        self.was_read.store(false, Relaxed);
    }

    /// Makes the last use count as a read, without changing the order of eviction.
    pub fn mark_read(&self) {
        self.was_read.store(true, Relaxed);
    }

    pub fn was_read(&self) -> bool {
        self.was_read.load(Relaxed)
    }

    /// Returns whether the object is from a previous leader, and has not been used since.
    pub fn is_recovered(&self) -> bool {
        (FIRST_ACCEPTED..FIRST_STAMP).contains(&self.stamp())
    }

    /// Copies the last use from `other`.
    pub(crate) fn inherit(&self, other: &Self) {
        self.stamp.store(other.stamp(), Relaxed);
        self.was_read.store(other.was_read(), Relaxed);
        self.used.store(other.used.load(Relaxed), Relaxed);
    }

    /// Counts the last use of `other` as one of this object.
    pub(crate) fn raise(&self, other: &Self) {
        if self.stamp.fetch_max(other.stamp(), Relaxed) < other.stamp() {
            self.used.store(other.used.load(Relaxed), Relaxed);
        }
    }

    /// Puts the object before all others in the eviction order, until its next use.
    pub(crate) fn reject(&self) {
        let mirror = |it: u64| (FIRST_ACCEPTED - 1).checked_sub(it.checked_sub(FIRST_STAMP)?);
        let _ = self.stamp.try_update(Relaxed, Relaxed, mirror);
    }

    /// Puts the object even before the rejected ones, until its next use. Several such objects keep
    /// their order.
    pub fn rank_first(&self) {
        let _ = self
            .stamp
            .try_update(Relaxed, Relaxed, |stamp| stamp.checked_sub(FIRST_STAMP));
    }

    /// Returns the stamp of the last use, even if the object has been rejected since.
    pub fn last_use(&self) -> u64 {
        match self.stamp() {
            first @ ..FIRST_REJECTED => FIRST_STAMP + first,
            rejected @ FIRST_REJECTED..FIRST_ACCEPTED => {
                FIRST_STAMP + (FIRST_ACCEPTED - 1 - rejected)
            }
            stamp => stamp,
        }
    }

    /// Ranks a recovered object by its write time, because its reads are unknown.
    pub(crate) fn rank_by_write(&self, version: Version) {
        let stamp = FIRST_ACCEPTED.saturating_add(version.counter);
        self.stamp.store(stamp.min(FIRST_STAMP), Relaxed);
    }

    /// Returns a number that is higher for objects that are evicted later.
    pub fn stamp(&self) -> u64 {
        self.stamp.load(Relaxed)
    }

    pub fn is_set(&self) -> bool {
        self.used.load(Relaxed) & BIT != 0
    }

    /// Returns the time since the last use, in whole seconds.
    pub fn idle(&self) -> Duration {
        Self::between(self.used.load(Relaxed), second())
    }

    /// Returns the time from `used` to `now`, or zero if the clock was set back.
    fn between(used: u32, now: u32) -> Duration {
        let seconds = now.wrapping_sub(used & !BIT).cast_signed().max(0) >> 1;
        Duration::from_secs(seconds.unsigned_abs().into())
    }

    /// Clears the bit, and returns whether it was set.
    pub fn clear(&self) -> bool {
        self.used.fetch_and(!BIT, Relaxed) & BIT != 0
    }
}

/// Returns nanoseconds of the monotonic clock, strictly increasing on each thread. A shared counter
/// would make all reads contend for one cache line.
pub fn next_stamp() -> u64 {
    static START: OnceLock<Instant> = OnceLock::new();
    thread_local!(static LAST: Cell<u64> = const { Cell::new(0) });
    let now = clock::now();
    let elapsed = now.saturating_duration_since(*START.get_or_init(|| now));
    let stamp = (FIRST_STAMP + elapsed.as_nanos() as u64).max(LAST.get() + 1);
    LAST.set(stamp);
    stamp
}

/// Returns the current Unix time in the format of `used`. It wraps around every 68 years.
fn second() -> u32 {
    (clock::unix_seconds() as u32) << 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clear_keeps_the_time_of_last_use() {
        let bit = ReferenceBit::new();
        assert!(!bit.is_set());
        bit.set();
        let used = bit.used.load(Relaxed);
        assert!(bit.clear() && !bit.clear());
        for (later, idle) in [(0, 0), (5, 5), (-3, 0), (1 << 20, 1 << 20)] {
            let now = (used & !BIT).wrapping_add_signed(later << 1);
            let idle = Duration::from_secs(idle);
            assert_eq!(ReferenceBit::between(used, now), idle, "{later}");
            assert_eq!(ReferenceBit::between(bit.used.load(Relaxed), now), idle);
        }
    }
}
