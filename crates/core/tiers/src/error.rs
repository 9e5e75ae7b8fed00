//! What can go wrong behind the pool.

use std::{error::Error, io, iter, time::Duration};

use infinicache_host::{backoff::Backoff, random};
use tokio::time;
use tracing::warn;

/// How long a request may take, besides what its bytes do.
const DEADLINE: Duration = Duration::from_secs(10);

/// Bytes a second that the slowest store moves for a request.
const SLOWEST: u64 = 512 << 10;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// Why a backing store, or an origin, did not do as asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    /// It did not answer, or with an error. A change may take effect all the same, at any time.
    #[error("{0}")]
    Unavailable(String),
    /// It is out of space or inodes, or at its quota.
    #[error("the store is full: {0}")]
    Full(String),
    /// It has no such object, or not in that version any more.
    #[error("the object is gone")]
    Gone,
    /// What it has is not what was written.
    #[error("{0} is damaged, or of a later version")]
    Corrupt(String),
    /// Asking again will not help.
    #[error("{0}")]
    Unsupported(&'static str),
}

impl TierError {
    /// An error of a library, with those of its causes that it does not name itself.
    pub(crate) fn unavailable(error: impl Error) -> Self {
        let causes = iter::successors(error.source(), |&it| it.source()).map(ToString::to_string);
        Self::Unavailable(causes.fold(error.to_string(), |text, cause| {
            if text.contains(&cause) {
                text
            } else {
                format!("{text}: {cause}")
            }
        }))
    }
}

impl From<object_store::Error> for TierError {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error::{NotFound, NotImplemented, Precondition};
        if let Some(cause) = out_of_space(&error) {
            return Self::Full(cause.to_string());
        }
        match error {
            // S3 has one status for both, and a misspelt bucket is not an empty one.
            NotFound { .. } if error.to_string().contains("NoSuchBucket") => {
                Self::unavailable(error)
            }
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

/// Two proxies could append the same batch.
pub(crate) const NO_FENCE: TierError =
    TierError::Unsupported("the store cannot create a name only if it is absent");

/// Waits for a request that moves so many `bytes`.
pub(crate) async fn in_time<T, E: Into<TierError>>(
    bytes: u64,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, TierError> {
    let deadline = DEADLINE + Duration::from_secs(bytes / SLOWEST);
    match time::timeout(deadline, request).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(TierError::Unavailable(format!(
            "no answer within {deadline:?}"
        ))),
    }
}

/// The failures in a row of one step.
#[derive(Debug, Default)]
pub(crate) struct FailureStreak(pub(crate) u32);

impl FailureStreak {
    /// Waits until the step may be tried again. The log hears of ever fewer of its failures.
    pub(crate) async fn back_off(&mut self, step: &'static str, error: &TierError) {
        let wait = BACKOFF.jittered(self.0, random::u32().unwrap_or(0));
        self.0 = self.0.saturating_add(1);
        if self.0.is_power_of_two() {
            warn!(step, %error, failures = self.0, "a request behind the pool failed");
        }
        time::sleep(wait).await;
    }
}
