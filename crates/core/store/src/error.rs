//! Errors, timeouts and retries for backing stores.

use std::{error::Error, io, iter, time::Duration};

use infinicache_host::backoff::Backoff;
use tokio::time;
use tracing::warn;

/// How long a store may be silent.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);

/// The throughput that is assumed where progress cannot be observed, in bytes per second.
const MIN_THROUGHPUT: u64 = 64 << 10;

const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(50), Duration::from_secs(2)).with_jitter();

/// An error from a backing store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The request failed or timed out. A write may still take effect, at any later time.
    #[error("{0}")]
    Unavailable(String),
    /// The store is out of space or inodes, or has reached its quota.
    #[error("the store is full: {0}")]
    Full(String),
    /// The object does not exist, or no longer has the expected version.
    #[error("the object does not exist or has changed")]
    Gone,
    /// The stored data is corrupt, or has a newer format.
    #[error("{0} is corrupt or was written by a newer version")]
    Corrupt(String),
    /// The operation is not supported. Retrying will not help.
    #[error("{0}")]
    Unsupported(&'static str),
}

impl StoreError {
    /// Converts a library's error, appending any causes that its message does not already include.
    pub(crate) fn unavailable(error: impl Error) -> Self {
        Self::Unavailable(infinicache_origin::with_causes(error))
    }
}

impl From<object_store::Error> for StoreError {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error::{NotFound, NotImplemented, Precondition};
        if let Some(cause) = out_of_space(&error) {
            return Self::Full(cause.to_string());
        }
        match error {
            NotFound { .. } | Precondition { .. } => Self::Gone,
            NotImplemented { .. } => NO_FENCE,
            error => Self::unavailable(error),
        }
    }
}

/// Returns the cause of `error` that is a lack of space, if it has one.
fn out_of_space<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a io::Error> {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    iter::successors(Some(error), |&it| it.source())
        .filter_map(|it| it.downcast_ref::<io::Error>())
        .find(|it| matches!(it.kind(), StorageFull | QuotaExceeded))
}

/// The error for a store that cannot fence, where two proxies could append the same batch.
pub(crate) const NO_FENCE: StoreError = StoreError::Unsupported(
    "the backing store does not support conditional writes (create if absent)",
);

/// Returns how long a store may be silent while it works on `bytes` that it already has.
pub(crate) fn allowed_silence(bytes: u64) -> Duration {
    DEADLINE + Duration::from_secs(bytes / MIN_THROUGHPUT)
}

/// Awaits one step of a request, which shows no progress while it transfers `bytes`.
pub(crate) async fn with_timeout<T, E: Into<StoreError>>(
    bytes: u64,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, StoreError> {
    let deadline = allowed_silence(bytes);
    match time::timeout(deadline, request).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(StoreError::Unavailable(format!(
            "no response within {deadline:?}"
        ))),
    }
}

/// The consecutive failures of one step.
#[derive(Debug, Default)]
pub(crate) struct FailureStreak {
    pub(crate) count: u32,
}

impl FailureStreak {
    /// Waits before a retry of `step`. Failures are logged at exponentially growing intervals.
    pub(crate) async fn back_off(&mut self, step: &'static str, error: &StoreError) {
        let wait = BACKOFF.after(self.count).next_delay();
        self.count = self.count.saturating_add(1);
        if self.count.is_power_of_two() {
            warn!(step, %error, failures = self.count, "backing store request failed; retrying");
        }
        time::sleep(wait).await;
    }
}
