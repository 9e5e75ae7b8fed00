//! Limits background work to the bandwidth that clients leave unused.
//!
//! Client traffic is subtracted from the allowed rate, so repair runs at full speed on an idle
//! cache and slows down as soon as clients are served. A fraction of the rate is always reserved,
//! because a busy cache would otherwise never be repaired.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use infinicache_objects::Traffic;
use infinicache_transfers::{Pace, Rate};
use tokio::time::{self, Instant};

/// Background work always gets at least the rate divided by this number.
const RESERVED_DIVISOR: u64 = 4;

/// Limits the client traffic that is carried over as debt to this long at the full rate.
const MAX_DEBT: Duration = Duration::from_secs(1);

/// The interval at which client traffic is sampled.
const TICK: Duration = Duration::from_millis(50);

/// The bytes per second that one transfer is expected to reach.
const TRANSFER_RATE: u64 = 256 << 20;

/// The rate limiter for one of several concurrent workers.
#[derive(Clone, Debug)]
pub(crate) struct RateLimiter {
    traffic: Arc<Traffic>,
    pace: Arc<Pace>,
    rate: Rate,
    workers: Arc<AtomicU64>,
}

impl RateLimiter {
    pub(crate) fn new(traffic: Arc<Traffic>, pace: Arc<Pace>, rate: Rate) -> Self {
        Self {
            traffic,
            pace,
            rate,
            workers: Arc::default(),
        }
    }

    /// Returns the limiter for one more worker that shares the rate, unless there are `wanted` already.
    pub(crate) fn add_worker(&self, wanted: u64) -> Option<Self> {
        self.workers
            .try_update(Relaxed, Relaxed, |count| {
                (count < wanted).then_some(count + 1)
            })
            .ok()?;
        Some(self.clone())
    }

    /// Returns the number of concurrent transfers that can use up the rate, up to `max`.
    pub(crate) fn concurrency(&self, max: usize) -> usize {
        ((self.pace.full(self.rate) / TRANSFER_RATE) as usize)
            .min(max)
            .max(1)
    }

    /// Returns how long one worker needs for `bytes` at the full rate.
    pub(crate) fn time_for(&self, bytes: u64) -> Duration {
        let rate = self.pace.full(self.rate) / self.workers.load(Relaxed).max(1);
        Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1))
    }

    /// Starts accumulating credit for one unit of work.
    pub(crate) fn begin(&self) -> Throttle<'_> {
        Throttle {
            limiter: self,
            credit: 0,
            debt: 0,
            at: Instant::now(),
            served: self.traffic.bytes(),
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
            time::sleep(
                self.limiter
                    .time_for(bytes - self.credit)
                    .clamp(Duration::from_millis(1), TICK),
            )
            .await;
        }
    }

    fn collect(&mut self) {
        let (now, served) = (Instant::now(), self.limiter.traffic.bytes());
        let (elapsed, moved) = (now - self.at, served - self.served);
        let rate = self.limiter.pace.yielding(self.limiter.rate);
        let all = bytes_in(rate, elapsed);
        let (earned, debt) = earned(all, self.debt.saturating_add(moved));
        let own = (earned / self.limiter.workers.load(Relaxed).max(1)).max(1);
        self.credit = self.credit.saturating_add(own);
        self.debt = debt.min(bytes_in(rate, MAX_DEBT));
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
        let traffic = Arc::new(Traffic::default());
        RateLimiter::new(traffic.clone(), Arc::default(), Rate::Fixed(0))
            .begin()
            .throttle(10)
            .await;
        RateLimiter::new(traffic, Arc::default(), Rate::Fixed(u64::MAX))
            .begin()
            .throttle(u64::MAX)
            .await;
    }

    #[tokio::test(start_paused = true)]
    async fn work_slows_down_while_clients_are_served() {
        let traffic = Arc::new(Traffic::default());
        let limiter = RateLimiter::new(traffic.clone(), Arc::default(), Rate::Fixed(16_000));
        let began = Instant::now();
        limiter.begin().throttle(16_000).await;
        let alone = began.elapsed();

        let began = Instant::now();
        let working = limiter.begin().throttle(16_000);
        let serving = async {
            for _ in 0..20 {
                traffic.add_bytes_out(1_600);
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
