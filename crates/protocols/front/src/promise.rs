//! Decides until when a front promises the leader to wait for the replies of a session.
//!
//! The leader lets no command begin to change a key after that time, and the front does not give up
//! before it. A command that was answered with `INDOUBT` thus never overwrites a later change.
//!
//! A promise is stated in the leader's time. The front knows a lower bound of that: a time that the
//! leader has sent, plus what has passed here since it arrived. An error can only shorten a promise.

use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use infinicache_resp::request;
use infinicache_wire::front::FrontCommand;

/// The shortest promise. It must outlast the interval at which the watchdog extends it.
const MIN_LENGTH: Duration = Duration::from_secs(2);

/// The leader's clock is assumed to lose at most one part in this many. NTP slews by half of that.
const DRIFT_DIVISOR: u32 = 1000;

/// The promise of one session on one connection.
#[derive(Debug)]
pub(crate) struct Promise {
    session: u64,
    length: Duration,
    /// The leader's time in milliseconds was at least this at `time_known_at`.
    leader_time: u64,
    time_known_at: Instant,
    /// When the leader was last known to lead.
    leader_seen: Instant,
    /// The time before which the front must not give up.
    until: Instant,
}

impl Promise {
    /// Creates the state for the leader's reply to `IC.FRONT`. Nothing is promised yet.
    pub(crate) fn new(
        (session, leader_time): (u64, u64),
        failover_wait: Duration,
        now: Instant,
    ) -> Self {
        Self {
            session,
            length: failover_wait.max(MIN_LENGTH),
            leader_time,
            time_known_at: now,
            leader_seen: now,
            until: now,
        }
    }

    /// Returns the time before which the front must not give up.
    pub(crate) fn until(&self) -> Instant {
        self.until
    }

    /// Records a time that the leader has sent. It may have waited in a buffer for long.
    pub(crate) fn record_time(&mut self, time: u64, now: Instant) {
        if time >= self.leader_time_at(now) {
            self.leader_time = time;
            self.time_known_at = now;
        }
    }

    /// Records that the leader still leads.
    pub(crate) fn record_leader(&mut self, now: Instant) {
        self.leader_seen = now;
    }

    /// Returns the request that must precede the next commands, which is usually empty.
    ///
    /// While earlier commands are unanswered, the wait counts from when the leader was last seen. A
    /// client that keeps sending would otherwise never be told that there is none.
    pub(crate) fn before_commands(&mut self, has_unanswered: bool, now: Instant) -> Bytes {
        let from = if has_unanswered {
            self.leader_seen
        } else {
            now
        };
        if from + self.length < self.until + self.length / 4 {
            return Bytes::new();
        }
        self.extend(from)
    }

    /// Returns whether a command that is still unanswered needs an extension: the promise will
    /// end soon, or the session has been idle for so long that the leader's time is vague.
    pub(crate) fn is_running_out(&self, now: Instant) -> bool {
        let drift = (now - self.time_known_at) / DRIFT_DIVISOR;
        self.until < now + drift + self.length / 2
    }

    /// Promises to wait for the whole length after `from`, and returns the request that says so.
    pub(crate) fn extend(&mut self, from: Instant) -> Bytes {
        self.until = self.until.max(from + self.length);
        let command = FrontCommand::Wait {
            session: self.session,
            // As with leases, a tenth is left for clocks that are worse than assumed.
            until: self.leader_time_at(self.until - self.length / 10),
        };
        let mut encoded = BytesMut::new();
        request::encode(&mut encoded, &command.encode());
        encoded.freeze()
    }

    fn leader_time_at(&self, at: Instant) -> u64 {
        let elapsed = at.saturating_duration_since(self.time_known_at);
        let certain = elapsed.saturating_sub(elapsed / DRIFT_DIVISOR);
        self.leader_time.saturating_add(certain.as_millis() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: Duration = Duration::from_secs(10);

    /// Returns the leader's time until which `request` promises to wait.
    fn promised(request: &[u8]) -> Option<u64> {
        let (words, _) = request::peek(request).unwrap()?;
        str::from_utf8(words[2].as_ref()).unwrap().parse().ok()
    }

    #[test]
    fn promise_ends_at_the_leader_before_the_front_gives_up() {
        let start = Instant::now();
        for idle in [0, 1, 60, 86_400].map(Duration::from_secs) {
            let mut promise = Promise::new((7, 500), WAIT, start);
            // This time was delayed, and must not replace the better one.
            promise.record_time(400, start + idle);
            let until = promised(&promise.before_commands(false, start + idle)).unwrap();
            assert_eq!(promise.until(), start + idle + WAIT);
            let slow_clock = 500 + (idle + WAIT).mul_f64(0.9995).as_millis() as u64;
            assert!(until < slow_clock, "{idle:?}");
            let is_useful = until > 500 + (idle + WAIT / 2).as_millis() as u64;
            assert_eq!(promise.is_running_out(start + idle), !is_useful, "{idle:?}");
        }
    }

    #[test]
    fn pipelined_commands_do_not_extend_the_wait_for_a_silent_leader() {
        let start = Instant::now();
        let mut promise = Promise::new((7, 0), WAIT, start);
        assert!(!promise.before_commands(false, start).is_empty());
        assert!(promise.before_commands(false, start + WAIT / 5).is_empty());
        assert!(promise.before_commands(true, start + WAIT / 2).is_empty());
        promise.record_leader(start + WAIT / 2);
        assert!(!promise.before_commands(true, start + WAIT).is_empty());
        assert_eq!(promise.until(), start + WAIT / 2 + WAIT);
    }
}
