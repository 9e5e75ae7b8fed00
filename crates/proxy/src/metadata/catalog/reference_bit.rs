//! CLOCK's reference bit, and when it was set last.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use infinicache_host::clock;

/// Whether an object was used since the hand of the clock passed it, in the lowest bit; above it the
/// second at which it was used last, or made.
///
/// A new object has the bit not: or new values, read or not, would drive out those that are read.
#[derive(Debug)]
pub(crate) struct ReferenceBit(AtomicU32);

const BIT: u32 = 1;

impl ReferenceBit {
    /// That of an object that is made now.
    pub(super) fn new() -> Self {
        Self(AtomicU32::new(second()))
    }

    pub(crate) fn set(&self) {
        self.0.store(second() | BIT, Relaxed);
    }

    /// The object was used when `other` was.
    pub(crate) fn inherit(&self, other: &Self) {
        self.0.store(other.0.load(Relaxed), Relaxed);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Relaxed) & BIT != 0
    }

    /// For how long the object has not been used, in whole seconds.
    pub(crate) fn idle(&self) -> Duration {
        Self::between(self.0.load(Relaxed), second())
    }

    /// The clock may have been set back meanwhile.
    fn between(used: u32, now: u32) -> Duration {
        let seconds = now.wrapping_sub(used & !BIT).cast_signed().max(0) >> 1;
        Duration::from_secs(seconds.unsigned_abs().into())
    }

    /// The hand passes; whether it was set.
    pub(crate) fn clear(&self) -> bool {
        self.0.fetch_and(!BIT, Relaxed) & BIT != 0
    }
}

/// This second, where the last one is kept. It begins anew every 68 years.
fn second() -> u32 {
    (clock::unix_seconds() as u32) << 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hand_does_not_change_when_an_object_was_used() {
        let bit = ReferenceBit::new();
        assert!(!bit.is_set());
        bit.set();
        let used = bit.0.load(Relaxed);
        assert!(bit.clear() && !bit.clear());
        for (later, idle) in [(0, 0), (5, 5), (-3, 0), (1 << 20, 1 << 20)] {
            let now = (used & !BIT).wrapping_add_signed(later << 1);
            let idle = Duration::from_secs(idle);
            assert_eq!(ReferenceBit::between(used, now), idle, "{later}");
            assert_eq!(ReferenceBit::between(bit.0.load(Relaxed), now), idle);
        }
    }
}
