//! Exponential backoff for retries.
//!
//! Each delay doubles, up to a maximum. With *jitter*, the delay is a random value between half and
//! all of that. Callers that failed together then retry at different times, and each still waits at
//! least half.
//!
//! ```text
//! failures   |1st|  2nd  |      3rd      |      4th      |     the third reaches the maximum
//! with jitter  |~|    |~~|        |~~~~~~|        |~~~~~~|
//! ```
//!
//! This module reads no clock and generates no random numbers. The caller passes in the failure
//! count and random bits, so state machines that use it stay deterministic.

use std::time::Duration;

/// An exponential backoff policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
}

impl Backoff {
    /// Creates a policy whose delays start at `first` and are capped at `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest }
    }

    /// Returns the delay after the first failure.
    pub const fn first(&self) -> Duration {
        self.first
    }

    /// Returns the maximum delay.
    pub const fn longest(&self) -> Duration {
        self.longest
    }

    /// Returns the delay after a failure that follows `before` consecutive failures.
    pub fn wait(&self, before: u32) -> Duration {
        let doubled = self.first.saturating_mul(2u32.saturating_pow(before));
        doubled.min(self.longest)
    }

    /// Like [`Self::wait`], with jitter. `random` must be uniformly distributed: 0 gives half the
    /// delay and `u32::MAX` all of it.
    pub fn jittered(&self, before: u32, random: u32) -> Duration {
        let half = self.wait(before) / 2;
        half + half.mul_f64(f64::from(random) / f64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

    #[test]
    fn delays_double_up_to_the_maximum() {
        let waits = (0..6).map(|before| BACKOFF.wait(before).as_millis());
        assert_eq!(waits.collect::<Vec<_>>(), [100, 200, 400, 800, 1000, 1000]);
        assert_eq!(BACKOFF.wait(u32::MAX), BACKOFF.longest());
        let endless = Backoff::new(Duration::from_secs(1), Duration::MAX);
        assert!(endless.wait(u32::MAX) > endless.wait(31));
    }

    #[test]
    fn jitter_bounds_are_half_and_full_delay() {
        assert_eq!(BACKOFF.jittered(1, 0), BACKOFF.first());
        assert_eq!(BACKOFF.jittered(1, u32::MAX), BACKOFF.wait(1));
    }

    proptest! {
        #[test]
        fn jitter_stays_within_bounds(before: u32, random: u32) {
            let (wait, jittered) = (BACKOFF.wait(before), BACKOFF.jittered(before, random));
            prop_assert!(wait / 2 <= jittered && jittered <= wait);
        }
    }
}
