//! The Kubernetes client of the operator and the doorman, and its timeouts.

use std::{io, time::Duration};

use kube::{Client, Config, Error, runtime::watcher};
use tokio::time;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a request or a response may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a watch may be silent before it is resumed on a new connection. The API server sends a
/// bookmark every minute.
const WATCH_TIMEOUT: Duration = Duration::from_secs(150);

/// The number of objects in one response of a watch's initial list.
const PAGE: u32 = 100;

/// The deadline of a request that is repeated every few seconds.
const SHORT_DEADLINE: Duration = Duration::from_secs(4);

/// Creates a client whose requests fail when the API server stops responding.
///
/// # Errors
///
/// Fails if the configuration is invalid.
pub fn with_timeouts(config: Config) -> Result<Client, Error> {
    with_read_timeout(config, STALL_TIMEOUT)
}

/// Like [`with_timeouts`], for watches, which are silent while nothing changes.
///
/// # Errors
///
/// Fails if the configuration is invalid.
pub fn for_watches(config: Config) -> Result<Client, Error> {
    with_read_timeout(config, WATCH_TIMEOUT)
}

fn with_read_timeout(mut config: Config, timeout: Duration) -> Result<Client, Error> {
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.read_timeout = Some(timeout);
    config.write_timeout = Some(STALL_TIMEOUT);
    // Otherwise the time that a connection spent in the pool would count.
    config.reset_reader_on_write = true;
    Client::try_from(config)
}

/// Returns the options for a watch of the objects with these `labels`.
pub(crate) fn watch_config(labels: &str) -> watcher::Config {
    // With a timeout of 0 the server chooses one, by default between 30 and 60 minutes.
    let config = watcher::Config::default().timeout(0).page_size(PAGE);
    config.labels(labels)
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
