//! Repeats the requests for one source while its origin is limiting them.

use std::time::{Duration, Instant};

use anyhow::Result;
use infinicache_host::{backoff::Backoff, clock};
use parking_lot::Mutex;
use tokio::time;

/// All requests share a pause, because an origin may count those that it refuses too.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));

/// How long an attempt waits without progress. Then the other pins get their turn, and the next attempt
/// continues with what is missing.
const MAX_STALL: Duration = Duration::from_secs(30);

/// The context of an error that has ended an attempt in this way.
#[derive(Debug, thiserror::Error)]
#[error("the origin keeps limiting requests")]
pub(super) struct Throttled;

/// The pauses of one attempt.
#[derive(Default)]
pub(super) struct Throttling(Mutex<Option<Stall>>);

/// The time since the first refusal after the last progress.
#[derive(Clone, Copy)]
struct Stall {
    since: Instant,
    paused_until: Instant,
    backoff: Backoff,
}

impl Throttling {
    /// Runs `request` until it succeeds, or fails with an error other than one that `is_throttled`.
    pub(super) async fn retry<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn() -> F,
        is_throttled: impl Fn(&anyhow::Error) -> bool,
    ) -> Result<T> {
        loop {
            let stall = *self.0.lock();
            if let Some(stall) = stall {
                time::sleep_until(stall.paused_until.into()).await;
            }
            match request().await {
                Ok(value) => {
                    self.record_progress();
                    return Ok(value);
                }
                Err(error) if !is_throttled(&error) => return Err(error),
                Err(error) if !self.pause() => return Err(error.context(Throttled)),
                Err(_) => {}
            }
        }
    }

    /// Returns whether the last request was refused.
    pub(super) fn is_stalled(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Records that the origin has let a request through.
    pub(super) fn record_progress(&self) {
        *self.0.lock() = None;
    }

    /// Begins a pause unless there is one. Returns `false` if the attempt has waited for too long.
    fn pause(&self) -> bool {
        let now = clock::now();
        let mut stall = self.0.lock();
        let stall = stall.get_or_insert(Stall {
            since: now,
            paused_until: now,
            backoff: PAUSE,
        });
        if now >= stall.since + MAX_STALL {
            return false;
        }
        if now >= stall.paused_until {
            stall.paused_until = now + stall.backoff.next_delay();
        }
        true
    }
}
