//! Records latency spikes of data commands, keeping the worst one of each second.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

use infinicache_host::clock;
use parking_lot::Mutex;

use crate::table::spec::Spec;

/// Maximum number of samples kept per event.
const SAMPLES: usize = 160;

pub(super) const EVENTS: [&str; 2] = ["command", "fast-command"];

/// The recent latency spikes, by event.
#[derive(Debug, Default)]
pub(crate) struct LatencyMonitor {
    /// `latency-monitor-threshold` in milliseconds; 0 disables the monitor.
    pub(crate) threshold: AtomicI64,
    /// Indexed like [`EVENTS`].
    events: Mutex<[LatencyEvent; 2]>,
}

/// The history of one event.
#[derive(Debug, Default)]
pub(super) struct LatencyEvent {
    /// Pairs of Unix time in seconds and latency in milliseconds, oldest first.
    pub(super) samples: VecDeque<(i64, i64)>,
    /// The all-time maximum latency, in milliseconds.
    pub(super) max_ms: i64,
}

impl LatencyMonitor {
    /// Records a data command if it took at least the threshold.
    pub(crate) fn record(&self, spec: &Spec, elapsed: Duration) {
        let threshold = self.threshold.load(Relaxed);
        let elapsed = elapsed.as_millis() as i64;
        if threshold > 0 && elapsed >= threshold {
            let is_fast = spec.flags.contains(&"fast");
            let now = (clock::unix_ms() / 1_000) as i64;
            self.with(|events| events[usize::from(is_fast)].add(now, elapsed));
        }
    }

    pub(super) fn with<T>(&self, f: impl FnOnce(&mut [LatencyEvent; 2]) -> T) -> T {
        f(&mut self.events.lock())
    }

    /// Calls `f` with the event called `name`. Returns `None` if it is unknown or has no samples.
    pub(super) fn event<T>(&self, name: &[u8], f: impl FnOnce(&LatencyEvent) -> T) -> Option<T> {
        let is_match = |event: &&str| event.as_bytes().eq_ignore_ascii_case(name);
        let index = EVENTS.iter().position(is_match)?;
        self.with(|events| {
            let event = &events[index];
            (!event.samples.is_empty()).then(|| f(event))
        })
    }
}

impl LatencyEvent {
    fn add(&mut self, now: i64, elapsed: i64) {
        self.max_ms = self.max_ms.max(elapsed);
        match self.samples.back_mut() {
            Some((at, longest)) if *at == now => *longest = elapsed.max(*longest),
            _ => self.samples.push_back((now, elapsed)),
        }
        if self.samples.len() > SAMPLES {
            self.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worst_sample_of_each_second_is_kept() {
        let mut event = LatencyEvent::default();
        for (now, elapsed) in [(1, 5), (1, 9), (1, 7), (3, 6)] {
            event.add(now, elapsed);
        }
        assert_eq!(
            (&event.samples, event.max_ms),
            (&[(1, 9), (3, 6)].into(), 9)
        );
        (10..400).for_each(|now| event.add(now, 1));
        assert_eq!((event.samples.len(), event.max_ms), (SAMPLES, 9));
    }
}
