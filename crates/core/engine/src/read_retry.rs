//! The retry policy for reads.
//!
//! A value is located first and read afterwards. In between it may be replaced, its chunks may
//! move, or a node may become unavailable. A [`ReadError`] classifies the failure, and
//! [`ReadRetry`] decides whether and when to locate the value again. The leader, fronts,
//! the S3 gateway and the client library share this policy.

use std::time::{Duration, Instant};

use infinicache_host::{backoff::Backoff, clock};
use tokio::time;

use crate::error::Error;

/// The backoff between attempts of one read.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(800));

/// The maximum number of delayed retries per read.
const MAX_PAUSES: u32 = 5;

/// Returns the delays between attempts to read a value whose nodes are unreachable. A broken link
/// reconnects, and an exited node is replaced, within a second or two.
pub fn retry_pauses() -> impl ExactSizeIterator<Item = Duration> {
    (0..MAX_PAUSES).map(|failures| BACKOFF.after(failures).delay())
}

/// The maximum number of retries for a value that keeps being replaced.
const MAX_REPLACED: u32 = 16;

/// The reason a read failed before returning any data, with the error to report if it is final.
#[derive(Debug)]
pub enum ReadError {
    /// The value is no longer current. The key may have a newer one.
    Replaced(Error),
    /// The value was not available at its recorded location, which may be temporary.
    Transient(Error),
    /// Retrying would not help.
    Final(Error),
}

impl From<Error> for ReadError {
    /// Treats unreachable nodes as transient, and all other errors as final.
    fn from(error: Error) -> Self {
        match error {
            Error::Unreachable(_) | Error::Connection { .. } => Self::Transient(error),
            error => Self::Final(error),
        }
    }
}

/// The limit on retries for a value that is replaced before it can be read.
#[derive(Clone, Copy, Debug)]
enum RetryLimit {
    Times(u32),
    Until(Instant),
}

/// The retry state of one read.
#[derive(Clone, Debug)]
pub struct ReadRetry {
    limit: RetryLimit,
    replaced: u32,
    paused: usize,
}

impl Default for ReadRetry {
    /// Creates a policy that retries a replaced value a fixed number of times.
    fn default() -> Self {
        Self::new(RetryLimit::Times(MAX_REPLACED))
    }
}

impl ReadRetry {
    /// Creates a policy that retries a replaced value any number of times until `deadline`.
    pub fn until(deadline: Instant) -> Self {
        Self::new(RetryLimit::Until(deadline))
    }

    fn new(limit: RetryLimit) -> Self {
        Self {
            limit,
            replaced: 0,
            paused: 0,
        }
    }

    /// Counts a replacement of the value, and returns whether the read may start again.
    pub fn may_restart(&mut self, now: Instant) -> bool {
        self.replaced += 1;
        match self.limit {
            RetryLimit::Times(most) => self.replaced <= most,
            RetryLimit::Until(deadline) => now < deadline,
        }
    }

    /// Returns how long to wait before locating the value again.
    ///
    /// # Errors
    ///
    /// Returns the read's error if it should not be retried.
    pub fn after(&mut self, failed: ReadError, now: Instant) -> Result<Duration, Error> {
        match failed {
            ReadError::Replaced(_) if self.may_restart(now) => Ok(Duration::ZERO),
            ReadError::Transient(error) => {
                let pause = retry_pauses().nth(self.paused).ok_or(error)?;
                self.paused += 1;
                Ok(pause)
            }
            ReadError::Replaced(error) | ReadError::Final(error) => Err(error),
        }
    }

    /// Waits until the value should be located again.
    ///
    /// # Errors
    ///
    /// See [`Self::after`].
    pub async fn wait(&mut self, failed: ReadError) -> Result<(), Error> {
        let pause = self.after(failed, clock::now())?;
        if !pause.is_zero() {
            time::sleep(pause).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replaced() -> ReadError {
        ReadError::Replaced(Error::Lost { have: 0, need: 1 })
    }

    fn unreachable() -> ReadError {
        Error::Unreachable("no link".into()).into()
    }

    #[test]
    fn replaced_value_is_retried_immediately_up_to_limit() {
        let (mut retry, now) = (ReadRetry::default(), Instant::now());
        for _ in 0..MAX_REPLACED {
            assert_eq!(retry.after(replaced(), now).unwrap(), Duration::ZERO);
        }
        let result = retry.after(replaced(), now);
        assert!(matches!(result, Err(Error::Lost { .. })), "{result:?}");
    }

    #[test]
    fn deadline_allows_unlimited_retries() {
        let now = Instant::now();
        let deadline = now + Duration::from_secs(1);
        let mut retry = ReadRetry::until(deadline);
        for _ in 0..10 * MAX_REPLACED {
            assert_eq!(retry.after(replaced(), now).unwrap(), Duration::ZERO);
        }
        assert!(retry.after(replaced(), deadline).is_err());
    }

    #[test]
    fn transient_errors_share_one_backoff() {
        let (mut retry, now) = (ReadRetry::default(), Instant::now());
        for pause in [50, 100, 200, 400, 800].map(Duration::from_millis) {
            assert_eq!(retry.after(unreachable(), now).unwrap(), pause);
            assert_eq!(retry.after(replaced(), now).unwrap(), Duration::ZERO);
        }
        let result = retry.after(unreachable(), now);
        assert!(matches!(result, Err(Error::Unreachable(_))), "{result:?}");
    }

    #[test]
    fn final_errors_are_not_retried() {
        let mut retry = ReadRetry::default();
        let result = retry.after(Error::TimedOut("too late".into()).into(), Instant::now());
        assert!(matches!(result, Err(Error::TimedOut(_))), "{result:?}");
    }
}
