//! Watches one node process until it exits, and picks ports for new processes.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    time::Duration,
};

use hyper::StatusCode;
use infinicache_host::backoff::Backoff;
use parking_lot::Mutex;
use rustix::process::Signal;
use tokio::{process::Child, sync::mpsc, time};

use crate::{http, launcher};

/// The backoff between health checks.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(50));

/// The timeout for a health check. A stopped process accepts connections but never responds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// An event from the task that watches a process.
pub(super) enum WatchEvent {
    /// The process passed its health check.
    Healthy,
    /// The process exited, with this status.
    Exited(String),
}

/// Watches a process until it exits, and delivers the `signals` to it.
///
/// The same task reaps and signals, so a signal cannot reach another process that reused the PID.
pub(super) async fn watch(
    mut child: Child,
    port: Port,
    mut signals: mpsc::UnboundedReceiver<Signal>,
    report: impl Fn(WatchEvent),
) {
    let healthy = healthy(port.address());
    tokio::pin!(healthy);
    let mut is_healthy = false;
    let status = loop {
        tokio::select! {
            status = child.wait() => break status,
            signal = signals.recv() => match signal {
                Some(signal) => launcher::send(&child, signal),
                // The node's task has ended. Dropping `child` kills the process.
                None => return,
            },
            () = &mut healthy, if !is_healthy => {
                is_healthy = true;
                report(WatchEvent::Healthy);
            }
        }
    };
    // Release the port first, so that the next process can use it.
    drop(port);
    report(WatchEvent::Exited(match status {
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    }));
}

/// Waits until `GET /healthz` returns 200.
async fn healthy(address: SocketAddr) {
    for failures in 0.. {
        match http::get(address, "/healthz", PROBE_TIMEOUT).await {
            Ok((StatusCode::OK, _)) => return,
            Ok(_) | Err(_) => time::sleep(BACKOFF.wait(failures)).await,
        }
    }
}

/// A loopback port that this process does not hand out again until it is dropped.
///
/// The port was free when it was picked. If another program binds it before the node does, the
/// node fails to start, and the next wake picks another port.
#[derive(Debug)]
pub(crate) struct Port(u16);

static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

impl Port {
    pub(crate) fn pick() -> io::Result<Self> {
        // Keep rejected listeners open, so that the system does not offer their ports again.
        let mut refused = Vec::new();
        loop {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            let port = listener.local_addr()?.port();
            if taken().insert(port) {
                return Ok(Self(port));
            }
            refused.push(listener);
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.0).into()
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        taken().remove(&self.0);
    }
}

fn taken() -> parking_lot::MutexGuard<'static, BTreeSet<u16>> {
    TAKEN.lock()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_ports_are_not_picked_again() {
        let ports: Vec<_> = (0..200).map(|_| Port::pick().unwrap()).collect();
        let distinct: BTreeSet<_> = ports.iter().map(Port::address).collect();
        assert_eq!(distinct.len(), ports.len());
    }
}
