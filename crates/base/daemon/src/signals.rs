//! Shutdown signals: SIGINT (Ctrl-C), SIGTERM and SIGHUP.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Handlers for the shutdown signals, active from creation.
pub struct StopSignals([Signal; 3]);

impl StopSignals {
    /// Installs the signal handlers.
    ///
    /// # Errors
    ///
    /// Fails if a handler cannot be installed.
    pub fn catch() -> io::Result<Self> {
        Ok(Self([
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ]))
    }

    /// Waits for the next shutdown signal.
    ///
    /// # Cancellation
    ///
    /// Cancel safe: no signal is lost.
    pub async fn next(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            biased;
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

/// Installs the signal handlers, and returns a future that completes on the first shutdown signal.
///
/// # Errors
///
/// Fails if a handler cannot be installed.
pub fn stop() -> io::Result<impl Future<Output = ()>> {
    let mut signals = StopSignals::catch()?;
    Ok(async move { signals.next().await })
}

/// Like [`stop`], but calls `interrupt` if SIGINT arrives after the first signal. A second SIGTERM does
/// not count: a service manager and a parent process may both send one.
///
/// # Errors
///
/// Fails if a handler cannot be installed.
pub fn stop_then_interrupt(
    interrupt: impl FnOnce() + Send + 'static,
) -> io::Result<impl Future<Output = ()>> {
    let StopSignals([mut sigint, mut sigterm, mut sighup]) = StopSignals::catch()?;
    Ok(async move {
        tokio::select! {
            biased;
            _ = sigterm.recv() => {}
            _ = sighup.recv() => {}
            _ = sigint.recv() => {}
        }
        tokio::spawn(async move {
            sigint.recv().await;
            interrupt();
        });
    })
}
