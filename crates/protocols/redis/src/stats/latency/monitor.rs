//! When commands on values took long: the longest of each second that had some.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

use infinicache_host::clock;
use parking_lot::Mutex;

use crate::table::spec::Spec;

/// Seconds that are remembered of an event.
const SAMPLES: usize = 160;

pub(super) const EVENTS: [&str; 2] = ["command", "fast-command"];

/// When commands took long.
#[derive(Debug, Default)]
pub(crate) struct LatencyMonitor {
    /// Milliseconds that a command takes at least; 0 if it is not to be known.
    pub(crate) threshold: AtomicI64,
    /// In the order of [`EVENTS`].
    events: Mutex<[LatencyEvent; 2]>,
}

/// What is remembered of one of them.
#[derive(Debug, Default)]
pub(super) struct LatencyEvent {
    /// The second and the milliseconds; the latest last.
    pub(super) samples: VecDeque<(i64, i64)>,
    /// The most milliseconds of all times.
    pub(super) most: i64,
}

impl LatencyMonitor {
    /// A command on values was run.
    pub(crate) fn ran(&self, spec: &Spec, elapsed: Duration) {
        let threshold = self.threshold.load(Relaxed);
        let elapsed = elapsed.as_millis() as i64;
        if threshold > 0 && elapsed >= threshold {
            let is_fast = spec.flags.contains(&"fast");
            let now = (clock::unix_ms() / 1_000) as i64;
            self.with(|events| events[usize::from(is_fast)].add(now, elapsed));
        }
    }

    pub(super) fn with<T>(&self, see: impl FnOnce(&mut [LatencyEvent; 2]) -> T) -> T {
        see(&mut self.events.lock())
    }

    /// Shows the event of a name, if it has happened.
    pub(super) fn event<T>(&self, name: &[u8], see: impl FnOnce(&LatencyEvent) -> T) -> Option<T> {
        let is_it = |event: &&str| event.as_bytes().eq_ignore_ascii_case(name);
        let place = EVENTS.iter().position(is_it)?;
        self.with(|events| {
            let event = &events[place];
            (!event.samples.is_empty()).then(|| see(event))
        })
    }
}

impl LatencyEvent {
    fn add(&mut self, now: i64, elapsed: i64) {
        self.most = self.most.max(elapsed);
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
    fn of_each_second_the_longest_is_remembered() {
        let mut event = LatencyEvent::default();
        for (now, elapsed) in [(1, 5), (1, 9), (1, 7), (3, 6)] {
            event.add(now, elapsed);
        }
        assert_eq!((&event.samples, event.most), (&[(1, 9), (3, 6)].into(), 9));
        (10..400).for_each(|now| event.add(now, 1));
        assert_eq!((event.samples.len(), event.most), (SAMPLES, 9));
    }
}
