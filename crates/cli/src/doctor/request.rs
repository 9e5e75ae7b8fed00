//! Gives a request to the Kubernetes API its deadline, and classifies its error.

use std::time::Duration;

use kube::Error;
use tokio::time;

use super::facts::{FetchError, Fetched};

/// The timeout for each API request.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);

pub(super) async fn with_timeout<T>(call: impl Future<Output = Result<T, Error>>) -> Fetched<T> {
    match time::timeout(DEADLINE, call).await {
        Ok(Ok(seen)) => Ok(seen),
        Ok(Err(Error::Api(status))) => Err(match status.code {
            404 => FetchError::Missing,
            401 | 403 => FetchError::Forbidden,
            code => FetchError::Failed(format!("{code} {}", status.message)),
        }),
        Ok(Err(error)) => Err(FetchError::Failed(error.to_string())),
        Err(_) => Err(FetchError::Failed(format!(
            "no response within {DEADLINE:?}"
        ))),
    }
}
