//! Exponential backoff for retries and polls.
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
//! A constant states the policy, and each loop works on its own copy:
//!
//! ```
//! # use std::time::Duration;
//! # use infinicache_host::backoff::Backoff;
//! # async fn connect() -> Result<(), ()> { Ok(()) }
//! const RECONNECT: Backoff =
//!     Backoff::new(Duration::from_millis(50), Duration::from_secs(2)).with_jitter();
//!
//! # async fn example() {
//! let mut backoff = RECONNECT;
//! while connect().await.is_err() {
//!     backoff.sleep().await;
//! }
//! # }
//! ```
//!
//! Only [`Backoff::sleep`] reads the clock, and only a backoff [with jitter](Backoff::with_jitter)
//! draws random numbers. A pure state machine passes its own to [`Backoff::next_jittered`].

use std::time::Duration;

use tokio::time::{self, Sleep};

use crate::random;

/// An exponential backoff: its limits, and the number of consecutive failures so far.
///
/// For a loop that polls, a failure is a poll that found nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    has_jitter: bool,
    failures: u32,
}

impl Backoff {
    /// Creates a backoff without jitter, whose delays start at `first` and are capped at `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self {
            first,
            longest,
            has_jitter: false,
            failures: 0,
        }
    }

    /// Makes [`Self::next_delay`] and [`Self::sleep`] apply jitter.
    #[must_use]
    pub const fn with_jitter(self) -> Self {
        Self {
            has_jitter: true,
            ..self
        }
    }

    /// Returns this backoff as it is after `failures`, for a caller that keeps the count itself.
    #[must_use]
    pub const fn after(&self, failures: u32) -> Self {
        Self { failures, ..*self }
    }

    /// Returns the delay after the first failure, without jitter.
    pub const fn first(&self) -> Duration {
        self.first
    }

    /// Returns the maximum delay.
    pub const fn longest(&self) -> Duration {
        self.longest
    }

    /// Returns the number of failures since the last reset.
    pub const fn failures(&self) -> u32 {
        self.failures
    }

    /// Returns the current delay without jitter, and records no failure.
    pub fn delay(&self) -> Duration {
        let factor = 2u32.saturating_pow(self.failures);
        self.first.saturating_mul(factor).min(self.longest)
    }

    /// Records a failure, which doubles the delay.
    pub fn record_failure(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Forgets the failures, so that the delays start again at the first.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// Records a failure, and returns how long to wait after it.
    pub fn next_delay(&mut self) -> Duration {
        if self.has_jitter {
            // If the random source fails, only the jitter is lost.
            return self.next_jittered(random::u32().unwrap_or(u32::MAX));
        }
        let delay = self.delay();
        self.record_failure();
        delay
    }

    /// Records a failure, and returns how long to wait after it, with jitter from `random`.
    ///
    /// `random` must be uniformly distributed: 0 gives half the delay and `u32::MAX` all of it.
    pub fn next_jittered(&mut self, random: u32) -> Duration {
        let half = self.delay() / 2;
        self.record_failure();
        half + half.mul_f64(f64::from(random) / f64::from(u32::MAX))
    }

    /// Sleeps for [`Self::next_delay`]. The failure is recorded even if the sleep is cancelled.
    pub fn sleep(&mut self) -> Sleep {
        time::sleep(self.next_delay())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

    #[test]
    fn delays_double_up_to_the_maximum() {
        let mut backoff = BACKOFF;
        let delays = Vec::from_iter((0..6).map(|_| backoff.next_delay().as_millis()));
        assert_eq!(delays, [100, 200, 400, 800, 1000, 1000]);
        assert_eq!(backoff.failures(), 6);
    }

    #[test]
    fn delay_and_count_saturate() {
        let mut backoff = BACKOFF.after(u32::MAX);
        assert_eq!(backoff.next_delay(), BACKOFF.longest());
        assert_eq!(backoff.failures(), u32::MAX);
        let endless = Backoff::new(Duration::from_secs(1), Duration::MAX);
        assert!(endless.after(u32::MAX).delay() > endless.after(31).delay());
    }

    #[test]
    fn reset_returns_to_the_first_delay() {
        let mut backoff = BACKOFF;
        backoff.record_failure();
        assert_eq!(backoff.delay(), BACKOFF.first() * 2);
        backoff.reset();
        assert_eq!(backoff.delay(), BACKOFF.first());
        assert_eq!(backoff.failures(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn sleep_waits_for_each_delay() {
        let mut backoff = BACKOFF;
        let began = time::Instant::now();
        backoff.sleep().await;
        backoff.sleep().await;
        assert_eq!(began.elapsed(), Duration::from_millis(300));
    }

    #[test]
    fn jitter_varies_the_delay_and_counts_each_failure_once() {
        let mut backoff = BACKOFF.with_jitter().after(10);
        let delays = BTreeSet::from_iter((0..20).map(|_| backoff.next_delay()));
        assert!(delays.len() > 1);
        assert_eq!(backoff.failures(), 30);
    }

    #[test]
    fn jitter_bounds_are_half_and_full_delay() {
        let delay = BACKOFF.after(1).delay();
        assert_eq!(BACKOFF.after(1).next_jittered(0), delay / 2);
        assert_eq!(BACKOFF.after(1).next_jittered(u32::MAX), delay);
    }

    proptest! {
        #[test]
        fn jitter_stays_within_bounds(failures: u32, random: u32) {
            let delay = BACKOFF.after(failures).delay();
            let jittered = BACKOFF.after(failures).next_jittered(random);
            prop_assert!(delay / 2 <= jittered && jittered <= delay);
        }
    }
}
