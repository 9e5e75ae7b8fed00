//! Tracks read latencies and identifies slow members.
//!
//! A read waits for a unit for [`hedge_delay`](LatencyTracker::hedge_delay) before it requests
//! another one instead. The delay follows recent latencies, so a busy machine is not mistaken for a
//! failed one. A member that was late is avoided for a while, and for twice as long if it is late
//! again on the next attempt. Each [level](NodeClass::level) has its own delay, so disk nodes are
//! not held to the latency of memory.

use std::time::{Duration, Instant};

use infinicache_host::{backoff::Backoff, hash::IdMap};
use infinicache_wire::{MemberId, NodeClass};
use parking_lot::Mutex;

use crate::adaptive_timeout::{AdaptiveTimeout, Bounds};

/// The bounds of the hedge delay.
const HEDGE_DELAY: Bounds = Bounds {
    initial: Duration::from_millis(100),
    // A shorter delay would hedge on scheduler noise.
    min: Duration::from_millis(20),
    // Applies even if all members are slow.
    max: Duration::from_millis(400),
    window: 256,
    max_age: Duration::MAX,
};

/// Replies between recomputations of the hedge delay. It is cached because every read needs it.
const REFRESH: usize = 32;

/// How long a member is avoided after a late reply.
const AVOIDANCE: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// How long a late reply is remembered after the avoidance. Only the leader learns that a member has left.
const REMEMBER_LATENESS: Duration = Duration::from_mins(10);

/// The read latencies observed by a process.
#[derive(Debug)]
pub struct LatencyTracker(Mutex<LatencyState>);

#[derive(Debug)]
struct LatencyState {
    levels: [LevelLatencies; NodeClass::LEVELS],
    late: IdMap<MemberId, Lateness>,
}

impl LatencyState {
    fn level_mut(&mut self, level: u8) -> &mut LevelLatencies {
        &mut self.levels[usize::from(level).min(NodeClass::LEVELS - 1)]
    }
}

#[derive(Debug)]
struct LevelLatencies {
    latencies: AdaptiveTimeout,
    /// Samples recorded since `hedge_delay` was last computed.
    new_samples: usize,
    hedge_delay: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Lateness {
    ejected_until: Instant,
    /// The length of the next ejection, which doubles with each consecutive one.
    avoidance: Backoff,
}

impl Default for LatencyTracker {
    fn default() -> Self {
        Self(Mutex::new(LatencyState {
            levels: std::array::from_fn(|_| LevelLatencies {
                latencies: AdaptiveTimeout::new(HEDGE_DELAY),
                new_samples: 0,
                hedge_delay: HEDGE_DELAY.initial,
            }),
            late: IdMap::default(),
        }))
    }
}

impl LatencyTracker {
    /// Returns how long to wait for a unit before requesting another one instead.
    pub fn hedge_delay(&self, level: u8) -> Duration {
        self.0.lock().level_mut(level).hedge_delay
    }

    /// Returns whether `member` should currently be avoided.
    pub fn is_slow(&self, member: MemberId, now: Instant) -> bool {
        let state = self.0.lock();
        state
            .late
            .get(&member)
            .is_some_and(|lateness| now < lateness.ejected_until)
    }

    /// Records that a unit arrived from `member` after `latency`.
    pub fn record_reply(&self, level: u8, member: MemberId, latency: Duration, now: Instant) {
        let mut state = self.0.lock();
        if latency < state.level_mut(level).hedge_delay && !state.late.is_empty() {
            state.late.remove(&member);
        }
        let state = state.level_mut(level);
        state.latencies.record(now, latency);
        state.new_samples += 1;
        if state.new_samples == REFRESH {
            state.new_samples = 0;
            state.hedge_delay = state.latencies.timeout(now);
        }
    }

    /// Records that a unit from `member` did not arrive within the hedge delay.
    pub fn was_late(&self, member: MemberId, now: Instant) {
        let mut state = self.0.lock();
        if !state.late.contains_key(&member) {
            state
                .late
                .retain(|_, it| now < it.ejected_until + REMEMBER_LATENESS);
        }
        let lateness = state.late.entry(member).or_insert(Lateness {
            ejected_until: now,
            avoidance: AVOIDANCE,
        });
        if now >= lateness.ejected_until {
            lateness.ejected_until = now + lateness.avoidance.next_delay();
        }
    }

    /// Discards the state of a member that has left.
    pub fn forget(&self, member: MemberId) {
        self.0.lock().late.remove(&member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: MemberId = MemberId(1);

    #[test]
    fn avoidance_backs_off_until_a_timely_reply() {
        let latencies = LatencyTracker::default();
        let start = Instant::now();
        latencies.was_late(MEMBER, start);
        assert!(latencies.is_slow(MEMBER, start));
        let again = start + AVOIDANCE.first();
        assert!(
            !latencies.is_slow(MEMBER, again),
            "the member should be retried"
        );
        latencies.was_late(MEMBER, again);
        assert!(latencies.is_slow(MEMBER, again + AVOIDANCE.first()));
        assert!(!latencies.is_slow(MEMBER, again + AVOIDANCE.first() * 2));
        latencies.record_reply(0, MEMBER, Duration::from_millis(1), again);
        latencies.was_late(MEMBER, again);
        assert!(!latencies.is_slow(MEMBER, again + AVOIDANCE.first()));
    }

    #[test]
    fn concurrent_late_units_count_once() {
        let latencies = LatencyTracker::default();
        let now = Instant::now();
        for _ in 0..100 {
            latencies.was_late(MEMBER, now);
        }
        assert!(!latencies.is_slow(MEMBER, now + AVOIDANCE.first()));
    }

    #[test]
    fn members_that_never_reply_again_are_forgotten() {
        let (latencies, start) = (LatencyTracker::default(), Instant::now());
        for number in 0..100 {
            latencies.was_late(MemberId(number), start + REMEMBER_LATENESS * number);
        }
        assert_eq!(latencies.0.lock().late.len(), 2);
    }

    #[test]
    fn hedge_delay_follows_latencies_within_bounds() {
        let (latencies, now) = (LatencyTracker::default(), Instant::now());
        let answers = |millis| {
            for _ in 0..HEDGE_DELAY.window {
                latencies.record_reply(0, MEMBER, Duration::from_millis(millis), now);
            }
            latencies.hedge_delay(0)
        };
        assert_eq!(answers(0), HEDGE_DELAY.min);
        assert_eq!(answers(10), Duration::from_millis(40));
        assert_eq!(answers(9_000), HEDGE_DELAY.max);
    }

    #[test]
    fn slow_disks_do_not_affect_memory_hedge_delay() {
        let (latencies, now) = (LatencyTracker::default(), Instant::now());
        for _ in 0..REFRESH {
            latencies.record_reply(0, MemberId(1), Duration::from_millis(1), now);
            latencies.record_reply(1, MemberId(2), Duration::from_secs(1), now);
        }
        assert_eq!(
            [0, 1].map(|it| latencies.hedge_delay(it)),
            [HEDGE_DELAY.min, HEDGE_DELAY.max]
        );
    }
}
