//! Decides whether a request is sent again, and which error its caller gets.

use std::time::{Duration, Instant};

use infinicache_host::{backoff::Backoff, clock};
use infinicache_hub::{RateLimitWait, WaitObserver};

use crate::error::{Error, ErrorKind};

const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(20), Duration::from_secs(1)).with_jitter();

/// The failed attempts of one request.
pub(crate) struct Retry {
    wait: Duration,
    first_failure: Option<Instant>,
    backoff: Backoff,
    /// True if one of them may have taken effect.
    is_in_doubt: bool,
    /// `None` if the request does not wait for the end of a rate limit.
    rate_limit: Option<(RateLimitWait, WaitObserver)>,
}

impl Retry {
    /// Allows retries for `wait` after the first failure.
    pub(crate) fn new(wait: Duration) -> Self {
        Self {
            wait,
            first_failure: None,
            backoff: BACKOFF,
            is_in_doubt: false,
            rate_limit: None,
        }
    }

    /// Also allows waiting for the end of a hub's rate limit, which `observer` then learns.
    pub(crate) fn waiting_for_limits(self, observer: &WaitObserver) -> Self {
        let rate_limit = Some((RateLimitWait::default(), observer.clone()));
        Self { rate_limit, ..self }
    }

    /// Waits before the next attempt, or returns the final error.
    pub(crate) async fn after(&mut self, error: Error) -> Result<(), Error> {
        let is_in_doubt = error.kind() == ErrorKind::OutcomeUnknown;
        self.is_in_doubt |= is_in_doubt;
        if let (Some(stated), Some((waits, observer))) = (error.rate_limit(), &mut self.rate_limit)
            && !self.is_in_doubt
        {
            // The server is up, so a later failure gets all of its retries.
            self.first_failure = None;
            let waited = waits.wait(stated, observer).await;
            return waited.map_err(|reason| error.context(format_args!("{reason}")));
        }
        let now = clock::now();
        if !error.is_retryable() || now - *self.first_failure.get_or_insert(now) >= self.wait {
            // For example, a condition may have failed because an earlier attempt succeeded.
            return Err(if self.is_in_doubt && !is_in_doubt {
                error.in_doubt()
            } else {
                error
            });
        }
        self.backoff.sleep().await;
        Ok(())
    }
}

/// Converts the error of a change that the gateway may have received.
pub(super) fn of_change(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Unreachable | ErrorKind::TimedOut => error.in_doubt(),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failed_condition_after_a_lost_response_is_in_doubt() {
        let unreachable = || Error::new(ErrorKind::Unreachable, "");
        for (first, expected) in [
            (unreachable(), ErrorKind::PreconditionFailed),
            (of_change(unreachable()), ErrorKind::OutcomeUnknown),
        ] {
            let mut retry = Retry::new(Duration::from_secs(1));
            retry.after(first).await.unwrap();
            let last = retry.after(Error::new(ErrorKind::PreconditionFailed, ""));
            assert_eq!(last.await.unwrap_err().kind(), expected);
        }
    }
}
