//! Runs file system calls outside the runtime's workers.

use std::{future::pending, panic::resume_unwind};

use tokio::task::spawn_blocking;

/// Runs `work` on a thread that may block. It continues after a cancellation, and keeps what it owns until it ends.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match spawn_blocking(work)
        .await
        .map_err(|error| error.try_into_panic())
    {
        Ok(result) => result,
        Err(Ok(panic)) => resume_unwind(panic),
        // The runtime is shutting down, and will drop this future.
        Err(Err(_)) => pending().await,
    }
}
