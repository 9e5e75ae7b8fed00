//! A pure state machine that decides when a session ends.
//!
//! ```text
//!   wake                        first cycle     second cycle            maximum
//!    ├─────────────────────────────────┬─┼───────────────┬─┼── ... ─┬─┼────┤
//!    0                                 guard             guard      guard
//!                                       ▲ ends here, unless a late request
//!                                         extends it past this point
//! ```
//!
//! Serverless platforms bill in whole cycles. A session that ends mid-cycle pays for unused time,
//! and one that ends just after a cycle pays for an entire extra one. So a session ends only at
//! `guard` before the end of a cycle: the first such moment that no request has extended it past.
//! Each request served keeps the session alive for `extension`.
//!
//! A session never ends while a request is in progress. If its end time passes meanwhile, it ends
//! as soon as the request completes, unless the request extends it into the next cycle, which has
//! started by then. Nothing extends a session beyond its maximum.
//!
//! Without cycles, a session lasts for its maximum. A wake restarts the session, because billing
//! starts with that request.

use std::time::{Duration, Instant};

use infinicache_wire::wake::Lifetimes;

/// The current session, if any, and whether a request is in progress.
#[derive(Debug, Default)]
pub(crate) struct Lifetime {
    running: Option<Running>,
    serving: bool,
}

#[derive(Debug)]
struct Running {
    limits: Limits,
    began: Instant,
    /// The time until which requests have extended the session.
    needed_until: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Limits {
    cycle: Duration,
    extension: Duration,
    guard: Duration,
    maximum: Duration,
}

impl Lifetime {
    /// Starts a session, or restarts the current one.
    pub(crate) fn on_wake(&mut self, now: Instant, lifetimes: &Lifetimes) {
        let needed = self
            .running
            .as_ref()
            .map_or(now, |before| before.needed_until);
        self.running = Some(Running {
            limits: lifetimes.into(),
            began: now,
            needed_until: needed.max(now),
        });
    }

    /// Records that a request is in progress.
    pub(crate) fn start_serving(&mut self) {
        self.serving = true;
    }

    /// Records that no request is in progress. If `extends` is true, extends the session.
    pub(crate) fn finish_serving(&mut self, now: Instant, extends: bool) {
        self.serving = false;
        if extends && let Some(running) = &mut self.running {
            running.needed_until = running.needed_until.max(now + running.limits.extension);
        }
    }

    /// Returns when the session will end, or `None` if there is none or a request is in progress.
    pub(crate) fn due(&self) -> Option<Instant> {
        let running = self.running.as_ref().filter(|_| !self.serving)?;
        Some(running.end())
    }

    /// Ends the session if it is due at `now`. Returns whether it ended.
    pub(crate) fn tick(&mut self, now: Instant) -> bool {
        let over = self.due().is_some_and(|due| now >= due);
        if over {
            self.running = None;
        }
        over
    }

    /// Ends the session unconditionally. Returns whether there was one.
    pub(crate) fn end(&mut self) -> bool {
        self.running.take().is_some()
    }
}

impl Running {
    fn end(&self) -> Instant {
        let Limits {
            cycle,
            guard,
            maximum,
            ..
        } = self.limits;
        if cycle.is_zero() {
            return self.began + maximum;
        }
        let needed = self.needed_until.saturating_duration_since(self.began);
        // Pick the first cycle that ends late enough, capped by the maximum. The first cycle always
        // fits within the maximum.
        let wanted = (needed + guard).as_nanos().div_ceil(cycle.as_nanos());
        let allowed = (maximum + guard).as_nanos() / cycle.as_nanos();
        let cycles = wanted.min(allowed).max(1);
        // The cast is safe: an hour, the largest maximum, has fewer than 2^32 cycles of 1 ms.
        self.began + cycle * cycles as u32 - guard
    }
}

impl From<&Lifetimes> for Limits {
    fn from(lifetimes: &Lifetimes) -> Self {
        let millis = |millis: u32| Duration::from_millis(millis.into());
        Self {
            cycle: millis(lifetimes.cycle_ms),
            extension: millis(lifetimes.extension_ms),
            guard: millis(lifetimes.guard_ms),
            maximum: millis(lifetimes.maximum_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(1);

    /// Cycles end at 100, 200, 300, ...; sessions at 90, 190, 290, ..., 490.
    const CYCLES: Lifetimes = Lifetimes {
        held: true,
        cycle_ms: 100,
        extension_ms: 30,
        guard_ms: 10,
        maximum_ms: 500,
    };

    fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn woken() -> (Lifetime, Instant) {
        let (mut lifetime, start) = (Lifetime::default(), Instant::now());
        lifetime.on_wake(start, &CYCLES);
        (lifetime, start)
    }

    /// Serves a request that takes no time.
    fn serve(lifetime: &mut Lifetime, now: Instant) {
        lifetime.start_serving();
        lifetime.finish_serving(now, true);
    }

    fn due(lifetime: &Lifetime, start: Instant) -> u128 {
        (lifetime.due().unwrap() - start).as_millis()
    }

    #[test]
    fn no_session_without_a_wake() {
        let (mut lifetime, now) = (Lifetime::default(), Instant::now());
        serve(&mut lifetime, now);
        assert_eq!(lifetime.due(), None);
        assert!(!lifetime.tick(now + millis(1_000_000)));
    }

    #[test]
    fn idle_session_ends_in_its_first_cycle() {
        let (mut lifetime, start) = woken();
        assert!(!lifetime.tick(start));
        assert!(!lifetime.tick(start + millis(90) - TICK));
        assert!(lifetime.tick(start + millis(90)));
        assert!(
            !lifetime.tick(start + millis(91)),
            "a session ends only once"
        );
        assert_eq!(lifetime.due(), None);
    }

    #[test]
    fn extension_within_the_cycle_adds_no_cycle() {
        let (mut lifetime, start) = woken();
        serve(&mut lifetime, start + millis(60) - TICK);
        assert_eq!(due(&lifetime, start), 90);
        serve(&mut lifetime, start + millis(60));
        assert_eq!(due(&lifetime, start), 90);
    }

    #[test]
    fn extension_past_the_guard_adds_a_cycle() {
        let (mut lifetime, start) = woken();
        serve(&mut lifetime, start + millis(60) + TICK);
        assert_eq!(due(&lifetime, start), 190);
        assert!(!lifetime.tick(start + millis(100)));
        assert!(lifetime.tick(start + millis(190)));
    }

    #[test]
    fn traffic_extends_session_across_cycles() {
        let (mut lifetime, start) = woken();
        for at in (0..=350).step_by(25) {
            assert!(!lifetime.tick(start + millis(at)));
            serve(&mut lifetime, start + millis(at));
        }
        assert_eq!(due(&lifetime, start), 390);
    }

    #[test]
    fn non_extending_request_keeps_the_end_time() {
        let (mut lifetime, start) = woken();
        lifetime.start_serving();
        lifetime.finish_serving(start + millis(85), false);
        assert_eq!(due(&lifetime, start), 90);
    }

    #[test]
    fn session_is_capped_at_its_maximum() {
        let (mut lifetime, start) = woken();
        for at in (0..490).step_by(10) {
            assert!(!lifetime.tick(start + millis(at)));
            serve(&mut lifetime, start + millis(at));
        }
        assert_eq!(due(&lifetime, start), 490);
        assert!(!lifetime.tick(start + millis(490) - TICK));
        serve(&mut lifetime, start + millis(490) - TICK);
        assert!(lifetime.tick(start + millis(490)));
    }

    #[test]
    fn session_does_not_end_during_a_request() {
        let (mut lifetime, start) = woken();
        lifetime.start_serving();
        assert_eq!(lifetime.due(), None);
        assert!(!lifetime.tick(start + millis(90)));
        assert!(!lifetime.tick(start + millis(150)));
        lifetime.finish_serving(start + millis(150), true);
        assert_eq!(due(&lifetime, start), 190, "the second cycle has begun");
        assert!(lifetime.tick(start + millis(190)));
    }

    #[test]
    fn overdue_session_ends_after_non_extending_request() {
        let (mut lifetime, start) = woken();
        lifetime.start_serving();
        lifetime.finish_serving(start + millis(95), false);
        assert!(lifetime.tick(start + millis(95)));
    }

    #[test]
    fn session_past_maximum_ends_after_the_request() {
        let (mut lifetime, start) = woken();
        lifetime.start_serving();
        assert!(!lifetime.tick(start + millis(700)));
        lifetime.finish_serving(start + millis(700), true);
        assert!(lifetime.tick(start + millis(700)));
    }

    #[test]
    fn wake_restarts_the_session() {
        let (mut lifetime, start) = woken();
        lifetime.on_wake(start + millis(50), &CYCLES);
        assert_eq!(due(&lifetime, start), 140);
        serve(&mut lifetime, start + millis(125));
        assert_eq!(due(&lifetime, start), 240);
        lifetime.on_wake(start + millis(130), &CYCLES);
        assert_eq!(due(&lifetime, start), 220, "still needed until 155");
        for at in (130..=620).step_by(10) {
            assert!(!lifetime.tick(start + millis(at - 1)));
            serve(&mut lifetime, start + millis(at - 1));
        }
        assert!(lifetime.tick(start + millis(620)), "a new maximum");
    }

    #[test]
    fn new_session_waits_for_request_in_progress() {
        let (mut lifetime, start) = (Lifetime::default(), Instant::now());
        lifetime.start_serving();
        lifetime.on_wake(start, &CYCLES);
        assert!(!lifetime.tick(start + millis(90)));
        lifetime.finish_serving(start + millis(90), false);
        assert!(lifetime.tick(start + millis(90)));
    }

    #[test]
    fn forward_clock_jump_ends_the_session() {
        let (mut lifetime, start) = woken();
        serve(&mut lifetime, start + millis(10));
        assert!(lifetime.tick(start + Duration::from_secs(86_400)));
    }

    #[test]
    fn backward_clock_jump_does_not_shorten_session() {
        let (mut lifetime, start) = woken();
        serve(&mut lifetime, start + millis(80));
        assert_eq!(due(&lifetime, start), 190);
        let before = start.checked_sub(millis(50)).unwrap();
        serve(&mut lifetime, before);
        assert!(!lifetime.tick(before));
        assert_eq!(due(&lifetime, start), 190);
        lifetime.on_wake(before, &CYCLES);
        assert_eq!(lifetime.due(), Some(before + millis(190)));
    }

    #[test]
    fn session_without_cycles_lasts_for_its_maximum() {
        let (mut lifetime, start) = (Lifetime::default(), Instant::now());
        let limits = Lifetimes::default();
        let maximum = millis(limits.maximum_ms.into());
        lifetime.on_wake(start, &limits);
        serve(&mut lifetime, start + maximum - TICK);
        assert!(!lifetime.tick(start + maximum - TICK));
        assert!(lifetime.tick(start + maximum));
    }

    #[test]
    fn maximum_of_one_cycle_is_not_exceeded() {
        let (mut lifetime, start) = (Lifetime::default(), Instant::now());
        let one_cycle = Lifetimes {
            maximum_ms: 100,
            ..CYCLES
        };
        lifetime.on_wake(start, &one_cycle);
        serve(&mut lifetime, start + millis(89));
        assert_eq!(due(&lifetime, start), 90);
    }

    #[test]
    fn session_can_be_ended_during_a_request() {
        let (mut lifetime, start) = woken();
        lifetime.start_serving();
        assert!(lifetime.end());
        assert!(!lifetime.end());
        lifetime.finish_serving(start, true);
        assert_eq!(lifetime.due(), None);
    }
}
