//! The epoch, which identifies and orders the leaders' terms.
//!
//! ```text
//!   63            16 15         0
//!   +---------------+-----------+
//!   | milliseconds  |  random   |
//!   +---------------+-----------+
//! ```
//!
//! Newer leaders have higher epochs. Two that start simultaneously, or that both raise their epoch
//! above the same one, differ in the random bits, except with a probability of 1 in 65,536. In that
//! case the nodes follow one of them, and the other raises its epoch.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// The number of a leader's term. The highest epoch wins. Clones share the value.
#[derive(Clone, Debug)]
pub struct Epoch(Arc<AtomicU64>);

impl Epoch {
    /// Creates the epoch for a term that starts at `now_ms`.
    pub fn new(now_ms: u64, random: u16) -> Self {
        Self(Arc::new(AtomicU64::new(now_ms << 16 | u64::from(random))))
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Raises the epoch above `observed`, and returns whether it changed.
    ///
    /// Call this only before any decision has been made under the current epoch.
    pub fn raise_above(&self, observed: u64) -> bool {
        let random = self.get() & 0xffff;
        let above = ((observed >> 16) + 1) << 16 | random;
        observed >= self.get() && self.0.fetch_max(above, Relaxed) < above
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raise_exceeds_every_observed_epoch() {
        let epoch = Epoch::new(10, 7);
        let before = epoch.get();
        assert!(!epoch.raise_above(before - 1));
        assert_eq!(epoch.get(), before);
        for observed in [before, before + 0x20_0000] {
            assert!(epoch.raise_above(observed));
            assert!(epoch.get() > observed);
        }
    }

    #[test]
    fn epochs_raised_above_the_same_value_differ() {
        let [one, other] = [1, 2].map(|random| Epoch::new(10, random));
        let observed = Epoch::new(99, 3).get();
        assert!(one.raise_above(observed) && other.raise_above(observed));
        assert_ne!(one.get(), other.get());
    }
}
