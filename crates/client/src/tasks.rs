//! Runs work outside the caller's task.

use infinicache_host::task;
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

use crate::error::{Error, ErrorKind};

/// Runs `work` in a task, so that several cores share large transfers. Dropping the result cancels it.
pub(crate) async fn in_task<T: Send + 'static>(
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    let joined = AbortOnDropHandle::new(task::spawn(work)).await;
    joined.map_err(of_task)?
}

/// Runs `work` on a thread that may block. It continues after a cancellation.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    task::spawn_blocking(work).await.map_err(of_task)?
}

fn of_task(error: JoinError) -> Error {
    Error::with_source(ErrorKind::Io, "a task failed".into(), error.into())
}
