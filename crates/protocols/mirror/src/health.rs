//! Decides how long a request waits for the upstream before it gets an older response instead.
//!
//! An old response about a commit or a digest is still right, so that wait is short. One about a
//! branch or a tag could mix versions, so it is used only if the upstream seems to be unreachable.

use std::time::{Duration, Instant};

/// The wait for a response that cannot change, and the one while the upstream is slow.
const IMMUTABLE_WAIT: Duration = Duration::from_secs(2);
const SLOW_WAIT: Duration = Duration::from_millis(250);

/// The longest wait for any other response. A hub's client gives up after 10 s.
const MAX_MUTABLE_WAIT: Duration = Duration::from_secs(6);

/// The wait for such a response while the upstream is silent.
const SILENT_WAIT: Duration = Duration::from_millis(500);

/// How long the upstream counts as slow or silent after the last sign of that.
const REMEMBERED_FOR: Duration = Duration::from_secs(15);

/// What the recent requests have shown about an upstream.
pub(crate) struct Health {
    /// The wait for a response that can change.
    mutable_wait: Duration,
    responded: Option<Instant>,
    slow_until: Option<Instant>,
    silent_until: Option<Instant>,
}

impl Health {
    /// `timeout` is how long the upstream may be silent. The older response must come earlier.
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            mutable_wait: MAX_MUTABLE_WAIT.min(timeout * 3 / 5),
            responded: None,
            slow_until: None,
            silent_until: None,
        }
    }

    pub(crate) fn wait(&self, is_immutable: bool, now: Instant) -> Duration {
        let applies = |until: Option<Instant>| until.is_some_and(|it| now < it);
        match (
            is_immutable,
            applies(self.slow_until),
            applies(self.silent_until),
        ) {
            (true, true, _) => SLOW_WAIT,
            (true, false, _) => IMMUTABLE_WAIT,
            (false, _, true) => SILENT_WAIT.min(self.mutable_wait),
            (false, _, false) => self.mutable_wait,
        }
    }

    /// Records that a request from `began` has been answered.
    pub(crate) fn record_response(&mut self, began: Instant, now: Instant) {
        self.responded = Some(now);
        self.silent_until = None;
        if now - began < IMMUTABLE_WAIT {
            self.slow_until = None;
        }
    }

    /// Records that a request from `began` has no response yet.
    pub(crate) fn record_silence(&mut self, began: Instant, now: Instant) {
        let until = Some(now + REMEMBERED_FOR);
        if now - began >= IMMUTABLE_WAIT {
            self.slow_until = until;
        }
        // If others have been answered since, only this request is slow.
        if now - began >= self.mutable_wait && self.responded.is_none_or(|it| it < began) {
            self.silent_until = until;
        }
    }
}

#[cfg(test)]
mod tests {
    use infinicache_host::clock;

    use super::*;

    #[test]
    fn only_a_silent_upstream_shortens_the_wait_for_a_branch() {
        let (mut health, start) = (Health::new(Duration::from_secs(10)), clock::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let full = Duration::from_secs(6);
        health.record_silence(at(0), at(2));
        assert_eq!(
            (health.wait(true, at(3)), health.wait(false, at(3))),
            (SLOW_WAIT, full)
        );
        health.record_silence(at(3), at(9));
        assert_eq!(health.wait(false, at(10)), SILENT_WAIT);
        assert_eq!(health.wait(false, at(30)), full);
        health.record_response(at(10), at(11));
        health.record_silence(at(3), at(13));
        assert_eq!(health.wait(false, at(14)), full);
    }
}
