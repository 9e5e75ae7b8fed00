//! The monotonic clock, the boot-time clock and the wall clock.
//!
//! Pausing tokio's timers in a test also pauses the monotonic clock. A simulation replaces all
//! three.

use std::{
    future::poll_fn,
    pin::pin,
    sync::LazyLock,
    task::Poll,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// Returns the monotonic time. Unlike [`Instant::now`], it stops while tokio's timers are paused.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Waits for `future`, or returns `None` after `limit`. Creates no timer if it is already ready.
pub async fn within<F: Future>(limit: Duration, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    match poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await {
        Poll::Ready(output) => Some(output),
        Poll::Pending => tokio::time::timeout(limit, future).await.ok(),
    }
}

/// Returns the time until the next multiple of `period`. Periodic tasks that wait for this share their
/// wake-ups, which are most of an idle process's CPU time.
pub fn until_tick(period: Duration) -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    #[cfg(feature = "simulation")]
    if crate::simulation::is_running() {
        return period;
    }
    let elapsed = now().saturating_duration_since(*START);
    period - Duration::from_nanos((elapsed.as_nanos() % period.as_nanos().max(1)) as u64)
}

/// Returns the time for leases: monotonic, but including the time that the machine was suspended.
///
/// Otherwise a leader could wake from a long suspend and still consider its lease valid. These
/// instants are only comparable with each other, and must not be used for timers.
pub fn boottime() -> Instant {
    #[cfg(feature = "simulation")]
    if crate::simulation::is_running() {
        return now();
    }
    #[cfg(target_os = "linux")]
    return since_boot::instant();
    #[cfg(not(target_os = "linux"))]
    return now();
}

#[cfg(target_os = "linux")]
mod since_boot {
    use std::{
        sync::OnceLock,
        time::{Duration, Instant},
    };

    use rustix::time::{ClockId, clock_gettime};

    /// The instant of the first call, and the system's uptime at that point.
    static FIRST: OnceLock<(Instant, Duration)> = OnceLock::new();

    pub(super) fn instant() -> Instant {
        let up = up();
        let (instant, first) = *FIRST.get_or_init(|| (Instant::now(), up));
        instant + up.saturating_sub(first)
    }

    fn up() -> Duration {
        let up = clock_gettime(ClockId::Boottime);
        Duration::new(up.tv_sec.unsigned_abs(), up.tv_nsec.unsigned_abs() as u32)
    }
}

/// Returns the wall clock in Unix milliseconds, or 0 if it is set before 1970.
pub fn unix_ms() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(now) = crate::simulation::unix_ms() {
        return now;
    }
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the wall clock in Unix seconds as of the last kernel tick. This is much faster than
/// [`unix_ms`], and lags by a few milliseconds.
pub fn unix_seconds() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(now) = crate::simulation::unix_ms() {
        return now / 1000;
    }
    #[cfg(target_os = "linux")]
    return rustix::time::clock_gettime(rustix::time::ClockId::RealtimeCoarse)
        .tv_sec
        .try_into()
        .unwrap_or(0);
    #[cfg(not(target_os = "linux"))]
    return unix_ms() / 1000;
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn monotonic_clock_follows_paused_timers() {
        let before = now();
        assert_eq!(now(), before);
        tokio::time::sleep(Duration::from_secs(3600)).await;
        let slept = now() - before;
        assert!(slept >= Duration::from_secs(3600) && slept < Duration::from_secs(3601));
    }

    #[test]
    fn boottime_is_monotonic_and_keeps_pace() {
        let (began, start) = (boottime(), Instant::now());
        let mut last = began;
        while start.elapsed() < Duration::from_millis(2) {
            let now = boottime();
            assert!(now >= last);
            last = now;
        }
        let elapsed = start.elapsed();
        assert!(boottime() - began >= elapsed);
    }

    #[test]
    fn unix_ms_is_in_milliseconds() {
        let year_2020 = 1_577_836_800_000;
        assert!((year_2020..4 * year_2020).contains(&unix_ms()));
    }

    #[test]
    fn unix_seconds_lags_by_at_most_one() {
        let (before, seconds, after) = (unix_ms(), unix_seconds(), unix_ms());
        assert!((before / 1000 - 1..=after / 1000).contains(&seconds));
    }
}
