//! Decides how long to wait for members that were all sent the same request.
//!
//! Under load all members are slow, which differs from one member holding up the rest. If the code
//! tolerates the loss of the stragglers, they time out shortly after the last reply. If there are
//! more of them, the timeout is much longer.

use std::time::{Duration, Instant};

/// How long to wait after the last reply for members whose loss is tolerable.
pub const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// A timeout noticed later than this means that the caller was paused. The members are not at
/// fault: their replies, or their reports of another leader, may be waiting unread.
const PAUSED: Duration = Duration::from_millis(100);

/// The maximum number of restarts, so that a caller that keeps being paused still times out.
const MAX_RESTARTS: u8 = 5;

/// The timeout of the whole call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of one quorum call.
#[derive(Clone, Copy, Debug)]
pub struct QuorumTimeout {
    began: Instant,
    /// The time of the last reply.
    last_reply: Instant,
    /// The number of restarts so far.
    restarts: u8,
}

impl QuorumTimeout {
    /// Starts the timeout for requests sent at `now`.
    pub fn new(now: Instant) -> Self {
        Self {
            began: now,
            last_reply: now,
            restarts: 0,
        }
    }

    /// Records a reply.
    pub fn record_reply(&mut self, now: Instant) {
        self.last_reply = now;
    }

    /// Returns whether the timeout due at `end` counts. If the caller was paused, it restarts.
    pub fn is_over(&mut self, now: Instant, end: Instant) -> bool {
        let should_restart = now > end + PAUSED && self.restarts < MAX_RESTARTS;
        if should_restart {
            *self = Self {
                restarts: self.restarts + 1,
                ..Self::new(now)
            };
        }
        !should_restart
    }

    /// Returns the deadline for `pending` members, if the loss of `spare` members is tolerable.
    pub fn deadline(&self, pending: usize, spare: usize) -> Instant {
        let end = self.began + CALL_TIMEOUT;
        if pending <= spare {
            end.min(self.last_reply + STRAGGLER_TIMEOUT)
        } else {
            end
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stragglers_time_out_after_last_reply() {
        let start = Instant::now();
        let mut timeout = QuorumTimeout::new(start);
        assert_eq!(timeout.deadline(2, 2), start + STRAGGLER_TIMEOUT);
        timeout.record_reply(start + STRAGGLER_TIMEOUT * 3);
        assert_eq!(timeout.deadline(2, 2), start + STRAGGLER_TIMEOUT * 4);
    }

    #[test]
    fn timeout_restarts_after_pause() {
        let start = Instant::now();
        let mut timeout = QuorumTimeout::new(start);
        let end = timeout.deadline(1, 2);
        assert!(timeout.is_over(end, end));
        let later = end + STRAGGLER_TIMEOUT * 30;
        assert!(!timeout.is_over(later, end));
        assert_eq!(timeout.deadline(1, 2), later + STRAGGLER_TIMEOUT);
    }

    #[test]
    fn restarts_are_limited() {
        let mut now = Instant::now();
        let mut timeout = QuorumTimeout::new(now);
        let should_restart = |_: &usize| {
            let end = timeout.deadline(1, 2);
            now = end + STRAGGLER_TIMEOUT;
            !timeout.is_over(now, end)
        };
        assert_eq!(
            (0..100).take_while(should_restart).count(),
            usize::from(MAX_RESTARTS)
        );
    }

    #[test]
    fn members_beyond_spare_get_the_call_timeout() {
        let start = Instant::now();
        let mut timeout = QuorumTimeout::new(start);
        assert_eq!(timeout.deadline(3, 2), start + CALL_TIMEOUT);
        timeout.record_reply(start + CALL_TIMEOUT);
        assert_eq!(timeout.deadline(1, 2), start + CALL_TIMEOUT);
    }
}
