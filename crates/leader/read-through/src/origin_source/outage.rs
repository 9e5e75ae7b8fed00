//! Decides how long a read that has a cached result waits for its origin.

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use infinicache_host::clock;

use super::OriginSource;

/// How often a waiting read checks whether the origin has gone down.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a sign of an outage counts. Failing requests are retried at shorter intervals.
const DOWN_FOR: Duration = Duration::from_millis(2_500);

/// How long a read waits for a silent origin that was down before, in case it has recovered.
const PROBE_TIME: Duration = Duration::from_secs(1);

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
        self.unless_late(self.state.stale_if_error, began, request)
            .await
    }

    /// Like [`Self::unless_down`], for a result that may be stale for `stale_if_error`.
    pub(crate) async fn unless_late<T>(
        &self,
        stale_if_error: Duration,
        began: Instant,
        request: impl Future<Output = T>,
    ) -> Option<T> {
        let mut request = pin!(request);
        while !self.is_down(began) {
            if !stale_if_error.is_zero() && clock::now() >= began + STALE_AFTER {
                break;
            }
            if let Some(output) = clock::within(POLL_INTERVAL, &mut request).await {
                return Some(output);
            }
        }
        None
    }

    /// Returns whether the origin is in an outage, given that a request has been unanswered since
    /// `began`.
    fn is_down(&self, began: Instant) -> bool {
        let Some(failed_at) = self.state.origin.down_until() else {
            return false;
        };
        let (now, mut probed_at) = (clock::now(), self.state.probed_at.lock());
        if now < probed_at.map_or(failed_at, |it| it.max(failed_at)) + DOWN_FOR {
            return true;
        }
        let has_probe_failed = now >= began + PROBE_TIME;
        if has_probe_failed {
            *probed_at = Some(now);
        }
        has_probe_failed
    }
}
