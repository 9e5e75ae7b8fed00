//! Decides how long a read that has a cached result waits for its origin.

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use infinicache_host::clock;

use super::OriginSource;

/// How long a failing origin is retried before it counts as down.
const GRACE: Duration = Duration::from_secs(1);

/// How often a read checks after that whether a slow origin has begun to fail.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long reads do not wait for an origin that is down, unless it responds again.
const DOWN_FOR: Duration = Duration::from_secs(2);

/// How long a read waits for a slow origin if its policy has `stale-if-error`.
const STALE_AFTER: Duration = Duration::from_secs(2);

impl OriginSource {
    /// Waits for `request`, which began at `began`, or returns `None` if the origin is down. A slow
    /// origin is not down: its client's timeout bounds the wait.
    pub(crate) async fn unless_down<T>(
        &self,
        began: Instant,
        request: impl Future<Output = T>,
    ) -> Option<T> {
        let mut request = pin!(request);
        let found_down = *self.0.found_down.lock();
        if self.0.origin.is_failing() && found_down.is_some_and(|at| clock::now() < at + DOWN_FOR) {
            return None;
        }
        let mut wait = (began + GRACE).saturating_duration_since(clock::now());
        loop {
            if let Some(output) = clock::within(wait, &mut request).await {
                return Some(output);
            }
            if self.0.origin.is_failing() {
                self.record_outage();
                return None;
            }
            if !self.0.stale_if_error.is_zero() && clock::now() >= began + STALE_AFTER {
                return None;
            }
            wait = POLL_INTERVAL;
        }
    }

    /// Records that a read has waited in vain, so that the next ones do not.
    pub(crate) fn record_outage(&self) {
        *self.0.found_down.lock() = Some(clock::now());
    }
}
