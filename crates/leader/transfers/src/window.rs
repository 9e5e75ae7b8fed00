//! Adapts the number of concurrent transfers to one origin. It uses neither I/O nor a clock.
//!
//! A *round* lasts for as many transfers as the limit allows at once. The limit then moves up if the last
//! two rounds show that the throughput follows it, and otherwise down. So it keeps circling the point
//! at which the origin, or the network, is saturated. After the limit has at least doubled, a round lasts only
//! for the transfers that were added, so each such step takes one round trip.

use std::time::{Duration, Instant};

/// The first limit, and the lowest without overload. At a slow origin more would all finish late, which
/// waiting writers take for a lack of progress.
const MIN_LIMIT: usize = 4;

/// The bytes that take as long as a request's latency: 30 ms at 80 MB/s.
const REQUEST_BYTES: u64 = 2 << 20;

/// The relative gain in throughput, divided by that in concurrency, from which more is worthwhile.
const MIN_GAIN: f64 = 0.3;

/// That ratio for an origin that is far from saturated.
const LINEAR_GAIN: f64 = 0.7;

/// Transfers that take longer than this raise the limit only in small steps.
const SLOW_TRANSFER: Duration = Duration::from_secs(5);

/// How long after a reduction the limit rises only in small steps.
const CAUTION: Duration = Duration::from_secs(10);

/// The limit on the concurrent transfers to or from one origin, in all processes together.
#[derive(Debug)]
pub(crate) struct Window {
    limit: usize,
    round: Round,
    /// The limit and the bytes per second of the previous round.
    previous: Option<(usize, f64)>,
    reduced_at: Option<Instant>,
    overloaded_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct Round {
    number: u64,
    /// The most transfers that have run at once.
    peak: usize,
    /// The slots that the previous round occupied, if the limit has at least doubled. Their next transfers start
    /// later, and can end a whole round trip after the added ones.
    inherited: usize,
    finished: usize,
    bytes: u64,
    elapsed: Duration,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            limit: MIN_LIMIT,
            round: Round::default(),
            previous: None,
            reduced_at: None,
            overloaded_at: None,
        }
    }
}

impl Window {
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns whether the origin has recently throttled or timed out.
    pub(crate) fn is_overloaded(&self, now: Instant) -> bool {
        self.overloaded_at.is_some_and(|at| now < at + CAUTION)
    }

    /// Records the start of one of `running` transfers, and returns its round.
    pub(crate) fn start(&mut self, running: usize) -> u64 {
        self.round.peak = self.round.peak.max(running);
        self.round.number
    }

    /// Records the success of a transfer that started in `round`.
    pub(crate) fn succeed(&mut self, round: u64, bytes: u64, elapsed: Duration, now: Instant) {
        if round != self.round.number {
            return;
        }
        self.round.finished += 1;
        self.round.bytes += bytes + REQUEST_BYTES;
        self.round.elapsed += elapsed;
        let length = if self.round.peak < self.limit {
            self.round.peak
        } else {
            self.round.peak - self.round.inherited
        };
        if self.round.finished >= length {
            let limit = self.next_limit(now);
            self.begin_round(limit, now);
        }
    }

    /// Halves the limit. The other transfers of the same round do not lower it again.
    pub(crate) fn overload(&mut self, round: u64, now: Instant) {
        self.overloaded_at = Some(now);
        if round == self.round.number {
            self.previous = None;
            self.begin_round((self.round.peak / 2).max(1), now);
        }
    }

    fn next_limit(&mut self, now: Instant) -> usize {
        let limit = self.limit;
        let Round {
            peak,
            finished,
            bytes,
            elapsed,
            ..
        } = self.round;
        // With too little work or too few workers, the round says nothing about this limit.
        if peak < limit {
            self.previous = None;
            return limit;
        }
        let rate = limit as f64 * bytes as f64 / elapsed.as_secs_f64().max(1e-6);
        let previous = self
            .previous
            .replace((limit, rate))
            .filter(|(before, _)| *before != limit);
        let gain = previous.map_or(1.0, |(before, rate_before)| {
            (rate / rate_before).ln() / (limit as f64 / before as f64).ln()
        });
        let is_cautious = self
            .reduced_at
            .max(self.overloaded_at)
            .is_some_and(|at| now < at + CAUTION)
            || elapsed > SLOW_TRANSFER * finished as u32;
        match previous {
            Some((before, _)) if gain < MIN_GAIN && limit >= MIN_LIMIT => {
                (limit * 4 / 5).min(before).max(MIN_LIMIT)
            }
            _ if gain < LINEAR_GAIN || is_cautious => limit + limit.div_ceil(4),
            _ if limit < 64 => limit * 4,
            _ => limit * 2,
        }
    }

    fn begin_round(&mut self, limit: usize, now: Instant) {
        if limit < self.limit {
            self.reduced_at = Some(now);
        }
        self.round = Round {
            number: self.round.number + 1,
            inherited: if limit >= 2 * self.limit {
                self.limit
            } else {
                0
            },
            ..Round::default()
        };
        self.limit = limit;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Returns the transfers under way in each of 200 round trips. Each that ends is replaced immediately, and the
    /// origin queues those beyond `saturation`.
    fn under_way(saturation: usize) -> Vec<usize> {
        let mut window = Window::default();
        let mut now = Instant::now();
        let mut running = VecDeque::new();
        let refill = |window: &mut Window, running: &mut VecDeque<_>, now| {
            while running.len() < window.limit() {
                running.push_back((window.start(running.len() + 1), now));
            }
        };
        refill(&mut window, &mut running, now);
        let round_trip = |_| {
            let count = running.len();
            now += Duration::from_millis(100);
            for _ in 0..count.min(saturation) {
                let (round, began) = running.pop_front().unwrap();
                window.succeed(round, 8 << 20, now - began, now);
                refill(&mut window, &mut running, now);
            }
            count
        };
        (0..200).map(round_trip).collect()
    }

    #[test]
    fn each_large_step_takes_one_round_trip() {
        assert_eq!(under_way(2000)[..7], [4, 16, 64, 128, 256, 512, 1024]);
    }

    #[test]
    fn limit_settles_at_an_origin_that_queues() {
        for saturation in [5, 12, 100, 320, 2000] {
            let counts = under_way(saturation);
            let near = saturation * 6 / 10..=saturation * 3;
            // The limit can quadruple once beyond the saturation, and then take a small step.
            assert!(
                counts.iter().all(|count| *count <= saturation * 7)
                    && counts[100..].iter().all(|count| near.contains(count)),
                "{saturation}: {counts:?}"
            );
        }
    }

    /// Returns the limits of 100 rounds at an origin that `saturation` transfers saturate.
    fn limits(window: &mut Window, saturation: usize) -> Vec<usize> {
        let mut now = Instant::now();
        let run = |_| {
            let limit = window.limit();
            let round = window.start(limit);
            let elapsed =
                Duration::from_millis(100) * limit.max(saturation) as u32 / saturation as u32;
            now += elapsed;
            (0..limit).for_each(|_| window.succeed(round, 8 << 20, elapsed, now));
            limit
        };
        (0..100).map(run).collect()
    }

    #[test]
    fn limit_settles_where_the_throughput_stops_rising() {
        for saturation in [5, 12, 100, 320, 2000] {
            let limits = limits(&mut Window::default(), saturation);
            assert!(
                limits[..9].iter().any(|limit| *limit >= saturation),
                "{limits:?}"
            );
            let near = saturation * 6 / 10..=saturation * 2;
            assert!(
                limits[20..].iter().all(|limit| near.contains(limit)),
                "{limits:?}"
            );
        }
    }

    #[test]
    fn overload_halves_the_limit_once_in_a_round() {
        let mut window = Window::default();
        limits(&mut window, 100);
        let limit = window.limit();
        let round = window.start(limit);
        (0..5).for_each(|_| window.overload(round, Instant::now()));
        assert_eq!(window.limit(), limit / 2);
        assert!(limits(&mut window, 100)[99] >= 60);
    }

    #[test]
    fn unused_limit_does_not_rise() {
        let mut window = Window::default();
        for _ in 0..100 {
            let round = window.start(1);
            window.succeed(round, 1, Duration::from_millis(1), Instant::now());
        }
        assert_eq!(window.limit(), MIN_LIMIT);
    }
}
