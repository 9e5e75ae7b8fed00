//! The Kubernetes client of the operator and the doorman, and its timeouts.

use std::{io, time::Duration};

use kube::{Client, Config, Error};
use tokio::time;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a watch lasts before it is resumed, in seconds. A quiet watch sends nothing until it
/// ends, so this must be less than [`STALL_TIMEOUT`].
pub(crate) const WATCH_SECONDS: u32 = 20;

/// How long a request or a response may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(WATCH_SECONDS as u64 + 10);

/// The deadline of a request that is repeated every few seconds.
const SHORT_DEADLINE: Duration = Duration::from_secs(4);

/// Creates a client whose requests fail when the API server stops responding.
///
/// # Errors
///
/// Fails if the configuration is invalid.
pub fn with_timeouts(mut config: Config) -> Result<Client, Error> {
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.read_timeout = Some(STALL_TIMEOUT);
    config.write_timeout = Some(STALL_TIMEOUT);
    // Otherwise the time that a connection spent in the pool would count.
    config.reset_reader_on_write = true;
    Client::try_from(config)
}

/// Fails `request` if it takes more than a few seconds, including the client's own retries.
pub(crate) async fn with_deadline<T>(
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let result = time::timeout(SHORT_DEADLINE, request).await;
    result.map_err(|elapsed| Error::Service(io::Error::from(elapsed).into()))?
}

/// Maps the error for an object that was changed or deleted concurrently to `None`.
pub(crate) fn unless_changed<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Api(status)) if [404, 409].contains(&status.code) => Ok(None),
        result => result.map(Some),
    }
}
