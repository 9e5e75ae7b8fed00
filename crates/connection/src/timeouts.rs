//! How long peers are waited for.

use std::{future::poll_fn, pin::pin, task::Poll, time::Duration};

use tokio::time;

/// How long the peer of a connection may be silent.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// In the middle of something, where it makes no progress.
    pub stall: Duration,
    /// Between two commands, if that is limited.
    pub idle: Option<Duration>,
}

/// Waits for `future`; `None` after `limit`. It makes no timer for what is ready at once, as most reads
/// and writes are.
pub(crate) async fn within<F: Future>(limit: Duration, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    match poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await {
        Poll::Ready(output) => Some(output),
        Poll::Pending => time::timeout(limit, future).await.ok(),
    }
}
