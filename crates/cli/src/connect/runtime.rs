//! The runtime in which a command connects to a cache, runs until it ends or is interrupted, and disconnects.

use std::{io, time::Duration};

use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use tokio::{
    runtime::Builder,
    signal::unix::{SignalKind, signal},
    time,
};

use crate::exit::ExitReason;

/// The maximum number of worker threads. With more, the network is the bottleneck.
const THREADS: usize = 4;

/// How long to wait for pending notifications to the proxies before exiting.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects, runs `operation` until it completes or a signal arrives, and then runs `close`.
///
/// The client reports aborted writes and finished reads to the proxies in the background. `close`
/// waits for those reports, so that the proxies need not wait for a timeout.
pub(super) fn run<T, R>(
    connecting: impl Future<Output = Result<T>>,
    operation: impl AsyncFnOnce(&T) -> Result<R>,
    close: impl AsyncFnOnce(&T),
) -> Result<R> {
    block_on(Box::pin(async {
        let mut stop = Box::pin(stop()?);
        let cache = tokio::select! {
            connected = connecting => connected?,
            stopped = &mut stop => return Err(stopped.into()),
        };
        let outcome = tokio::select! {
            outcome = operation(&cache) => outcome,
            stopped = &mut stop => Err(stopped.into()),
        };
        let _ = time::timeout(CLOSE_TIMEOUT, close(&cache)).await;
        outcome
    }))
}

fn block_on<R>(command: LocalBoxFuture<'_, Result<R>>) -> Result<R> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let runtime = Builder::new_multi_thread()
        .worker_threads(cores.min(THREADS))
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(command);
    // Do not wait for a DNS lookup that is still running.
    runtime.shutdown_background();
    outcome
}

/// Runs `operation`, which needs no connection to a proxy, until it ends or a signal arrives.
///
/// # Errors
///
/// The error of `operation`, or the signal.
pub fn run_unconnected<R>(operation: impl AsyncFnOnce() -> Result<R>) -> Result<R> {
    run(
        async { Ok(()) },
        async |()| operation().await,
        async |()| (),
    )
}

/// Installs handlers for SIGINT and SIGTERM, and returns a future that waits for either.
///
/// # Errors
///
/// If a handler cannot be installed.
pub(crate) fn stop() -> io::Result<impl Future<Output = ExitReason>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        let kind = tokio::select! {
            _ = interrupt.recv() => SignalKind::interrupt(),
            _ = terminate.recv() => SignalKind::terminate(),
        };
        ExitReason::Signal(kind.as_raw_value() as u8)
    })
}
