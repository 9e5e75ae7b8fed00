//! A timeout that adapts to recent latencies.
//!
//! A reply takes a fraction of a millisecond on an idle machine, and a hundred times longer on an
//! overloaded one. A fixed timeout would either fire for healthy peers under load, or be slow to
//! detect dead ones otherwise. This one is a multiple of a high percentile of recent latencies,
//! clamped to a range, so a single outlier does not affect it.
//!
//! The caller supplies the time; this module never reads a clock.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// The timeout is `FACTOR` times this percentile of recent latencies.
const PERCENTILE: usize = 95;
const FACTOR: u32 = 4;

/// The range of an [`AdaptiveTimeout`], and the samples that it considers.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The timeout while there are no recent samples.
    pub initial: Duration,
    /// The minimum timeout.
    pub min: Duration,
    /// The maximum timeout.
    pub max: Duration,
    /// The maximum number of samples.
    pub window: usize,
    /// The age at which a sample is ignored.
    pub max_age: Duration,
}

/// A timeout that follows recent latencies.
#[derive(Debug)]
pub struct AdaptiveTimeout {
    bounds: Bounds,
    /// Latency samples with the time of each measurement, oldest first.
    latencies: VecDeque<(Instant, Duration)>,
}

impl AdaptiveTimeout {
    /// Creates a timeout with no samples.
    pub const fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            latencies: VecDeque::new(),
        }
    }

    /// Records the latency of a reply.
    pub fn record(&mut self, now: Instant, latency: Duration) {
        if self.latencies.len() == self.bounds.window {
            self.latencies.pop_front();
        }
        self.latencies.push_back((now, latency));
    }

    /// Returns the current timeout. Runs in time linear in the window size.
    pub fn timeout(&self, now: Instant) -> Duration {
        let since = now.checked_sub(self.bounds.max_age);
        let is_recent = |at: Instant| since.is_none_or(|since| at > since);
        let recent = self.latencies.iter().filter(|(at, _)| is_recent(*at));
        let mut recent: Vec<Duration> = recent.map(|(_, latency)| *latency).collect();
        if recent.is_empty() {
            return self.bounds.initial;
        }
        let rank = recent.len() * PERCENTILE / 100;
        let (_, latency, _) = recent.select_nth_unstable(rank);
        (*latency * FACTOR).clamp(self.bounds.min, self.bounds.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds {
        initial: Duration::from_secs(1),
        min: Duration::from_millis(300),
        max: Duration::from_secs(2),
        window: 128,
        max_age: Duration::from_secs(60),
    };

    fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn after(latencies: impl IntoIterator<Item = u64>) -> (AdaptiveTimeout, Instant) {
        let (mut timeout, now) = (AdaptiveTimeout::new(BOUNDS), Instant::now());
        for latency in latencies {
            timeout.record(now, millis(latency));
        }
        (timeout, now)
    }

    #[test]
    fn follows_recent_latencies_within_bounds() {
        let timeout = |latencies: Vec<u64>| {
            let (timeout, now) = after(latencies);
            timeout.timeout(now)
        };
        assert_eq!(timeout(vec![]), BOUNDS.initial);
        assert_eq!(timeout(vec![1; 50]), BOUNDS.min);
        assert_eq!(timeout(vec![200; 50]), millis(800));
        assert_eq!(timeout(vec![5_000; 50]), BOUNDS.max);
    }

    #[test]
    fn single_outlier_is_ignored() {
        let (timeout, now) = after((0..100).map(|n| if n == 50 { 9_000 } else { 100 }));
        assert_eq!(timeout.timeout(now), millis(400));
    }

    #[test]
    fn grows_under_load_and_shrinks_afterwards() {
        let (mut timeout, start) = after([1; 200]);
        for second in 1..=10 {
            timeout.record(start + Duration::from_secs(second), millis(250));
        }
        let busy = start + Duration::from_secs(10);
        assert_eq!(timeout.timeout(busy), millis(1000));
        let later = start + Duration::from_secs(71);
        timeout.record(later, millis(1));
        let forgotten = "old latencies are forgotten";
        assert_eq!(timeout.timeout(later), BOUNDS.min, "{forgotten}");
        assert_eq!(timeout.timeout(later + BOUNDS.max_age), BOUNDS.initial);
    }

    #[test]
    fn samples_are_limited_to_window() {
        let (timeout, _) = after((0..10_000).map(|n| n % 7));
        assert_eq!(timeout.latencies.len(), BOUNDS.window);
    }
}
