//! The monotonic clock, the same with the time that the machine was suspended, and the wall clock.
//!
//! A test that pauses tokio's timers pauses the monotonic clock with them, and a
//! simulation has clocks of its own.

use std::{
    future::poll_fn,
    pin::pin,
    task::Poll,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// The monotonic clock. Unlike [`Instant::now`], it stands still while a test has paused tokio's
/// timers.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Waits for `future`; `None` after `limit`. It makes no timer for what is ready at once.
pub async fn within<F: Future>(limit: Duration, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    match poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await {
        Poll::Ready(output) => Some(output),
        Poll::Pending => tokio::time::timeout(limit, future).await.ok(),
    }
}

/// The clock of leases: the monotonic one, but it goes on while the machine is suspended.
///
/// A process that relies on what others have granted it must not take a night for a moment. Its
/// times compare with each other only: no timer goes by it.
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

    /// An instant, and how long the machine had been up by then.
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

/// The wall clock: milliseconds since 1970, and 0 before.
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

/// The wall clock in seconds, as it was at the kernel's last tick: that is read much faster, and is
/// some milliseconds behind.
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
    async fn the_monotonic_clock_goes_by_the_timers_of_a_test() {
        let before = now();
        assert_eq!(now(), before);
        tokio::time::sleep(Duration::from_secs(3600)).await;
        let slept = now() - before;
        assert!(slept >= Duration::from_secs(3600) && slept < Duration::from_secs(3601));
    }

    #[test]
    fn the_clock_of_leases_never_goes_back_nor_slower_than_the_monotonic_one() {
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
    fn the_wall_clock_counts_milliseconds() {
        let year_2020 = 1_577_836_800_000;
        assert!((year_2020..4 * year_2020).contains(&unix_ms()));
    }

    #[test]
    fn the_seconds_of_the_wall_clock_are_at_most_one_behind() {
        let (before, seconds, after) = (unix_ms(), unix_seconds(), unix_ms());
        assert!((before / 1000 - 1..=after / 1000).contains(&seconds));
    }
}
