//! Limits background work to the bandwidth that clients leave unused.
//!
//! Client traffic is subtracted from the allowed rate, so repair runs at full speed on an idle
//! cache and slows down as soon as clients are served. A fraction of the rate is always reserved,
//! because a busy cache would otherwise never be repaired.

use std::{sync::Arc, time::Duration};

use tokio::time::{self, Instant};

use crate::metrics::Metrics;

/// Background work always gets at least the rate divided by this number.
const RESERVED_DIVISOR: u64 = 4;

/// Limits the client traffic that is carried over as debt to this long at the full rate.
const MAX_DEBT: Duration = Duration::from_secs(1);

/// The interval at which client traffic is sampled.
const TICK: Duration = Duration::from_millis(50);

/// The rate limiter for one of several concurrent workers.
#[derive(Clone, Debug)]
pub(crate) struct RateLimiter {
    metrics: Arc<Metrics>,
    bytes_per_second: u64,
    workers: u64,
}

impl RateLimiter {
    /// Creates a limiter for `workers` that share `bytes_per_second`.
    pub(crate) fn new(metrics: Arc<Metrics>, bytes_per_second: u64, workers: u64) -> Self {
        Self {
            metrics,
            bytes_per_second,
            workers,
        }
    }

    /// Starts accumulating credit for one unit of work.
    pub(crate) fn begin(&self) -> Throttle<'_> {
        Throttle {
            limiter: self,
            credit: 0,
            debt: 0,
            at: Instant::now(),
            served: self.metrics.requests().bytes(),
        }
    }
}

/// The credit that a unit of work has accumulated since it started.
#[derive(Debug)]
pub(crate) struct Throttle<'a> {
    limiter: &'a RateLimiter,
    /// Bytes earned so far.
    credit: u64,
    /// Client bytes that have not been subtracted yet. Client traffic comes in bursts.
    debt: u64,
    at: Instant,
    served: u64,
}

impl Throttle<'_> {
    /// Waits until the credit reaches `bytes`.
    pub(crate) async fn throttle(mut self, bytes: u64) {
        loop {
            self.collect();
            if self.credit >= bytes {
                return;
            }
            time::sleep(TICK).await;
        }
    }

    fn collect(&mut self) {
        let (now, served) = (Instant::now(), self.limiter.metrics.requests().bytes());
        let (elapsed, moved) = (now - self.at, served - self.served);
        let all = bytes_in(self.limiter.bytes_per_second, elapsed);
        let (earned, debt) = earned(all, self.debt.saturating_add(moved));
        let own = (earned / self.limiter.workers.max(1)).max(1);
        self.credit = self.credit.saturating_add(own);
        self.debt = debt.min(bytes_in(self.limiter.bytes_per_second, MAX_DEBT));
        (self.at, self.served) = (now, served);
    }
}

/// Returns how many of `all` bytes remain for background work after clients transferred `served`
/// bytes, and how many client bytes are carried over as debt.
fn earned(all: u64, served: u64) -> (u64, u64) {
    let left = all.saturating_sub(served).max(all / RESERVED_DIVISOR);
    (left, served.saturating_sub(all - left))
}

/// Returns the number of bytes transferred in `time` at the given rate.
fn bytes_in(bytes_per_second: u64, time: Duration) -> u64 {
    let bytes = u128::from(bytes_per_second) * time.as_micros() / 1_000_000;
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_traffic_leaves_a_reserved_share() {
        assert_eq!(earned(1600, 0), (1600, 0));
        assert_eq!(earned(1600, 600), (1000, 0));
        assert_eq!(earned(1600, 5000), (400, 3800));
        assert_eq!(earned(0, 7), (0, 7));
    }

    #[tokio::test(start_paused = true)]
    async fn work_completes_at_any_rate() {
        let metrics = Arc::new(Metrics::new(Default::default(), &[]));
        RateLimiter::new(metrics.clone(), 0, 4)
            .begin()
            .throttle(10)
            .await;
        RateLimiter::new(metrics, u64::MAX, 1)
            .begin()
            .throttle(u64::MAX)
            .await;
    }

    #[tokio::test(start_paused = true)]
    async fn work_slows_down_while_clients_are_served() {
        let metrics = Arc::new(Metrics::new(Default::default(), &[]));
        let limiter = RateLimiter::new(metrics.clone(), 16_000, 1);
        let began = Instant::now();
        limiter.begin().throttle(16_000).await;
        let alone = began.elapsed();

        let began = Instant::now();
        let working = limiter.begin().throttle(16_000);
        let serving = async {
            for _ in 0..20 {
                metrics.requests().add_bytes_out(1_600);
                time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::join!(working, serving);
        let contended = began.elapsed();
        let second = Duration::from_secs(1);
        assert!(alone < second + 2 * TICK, "{alone:?}");
        assert!(
            contended > 2 * second + second / 2 && contended < 4 * second,
            "{contended:?}"
        );
    }
}
