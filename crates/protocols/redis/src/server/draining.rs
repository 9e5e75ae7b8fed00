//! Orders the closing of connections on shutdown: direct clients first, then peers.
//!
//! A peer is a front or another proxy that forwards its own clients. Peers are served until all
//! direct clients have finished, so that they can move to the next leader as soon as this one
//! resigns.

use tokio_util::{
    sync::CancellationToken,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

/// The drain signals, and the connections that have yet to finish.
#[derive(Clone, Debug, Default)]
pub(super) struct Draining {
    /// Signals client connections to close between two commands.
    pub(super) clients: CancellationToken,
    /// Signals peer connections to close between two commands.
    pub(super) peers: CancellationToken,
    /// The client connections that may still run commands.
    open: TaskTracker,
    /// The peer connections that may still run commands.
    open_peers: TaskTracker,
}

impl Draining {
    /// Registers a connection. It counts as a client until it is marked as a peer.
    pub(super) fn register(&self) -> DrainGuard {
        DrainGuard {
            draining: self.clone(),
            counted: self.open.token(),
            is_peer: false,
        }
    }

    /// Registers a direct call from this process as a peer, unless peers are being drained.
    pub(super) fn register_call(&self) -> Option<TaskTrackerToken> {
        // In this order, or the drain could end between the two.
        let token = self.open_peers.token();
        (!self.peers.is_cancelled()).then_some(token)
    }

    /// Waits until all client connections have stopped running commands.
    pub(super) async fn end_clients(&self) {
        self.open.close();
        self.open.wait().await;
    }

    /// Waits until all peer connections have stopped running commands.
    pub(super) async fn end_peers(&self) {
        self.open_peers.close();
        self.open_peers.wait().await;
    }
}

/// A connection's registration as a client or a peer. Draining waits until it is dropped.
#[derive(Debug)]
pub(super) struct DrainGuard {
    draining: Draining,
    /// Counts the connection among the clients or the peers.
    counted: TaskTrackerToken,
    is_peer: bool,
}

impl DrainGuard {
    /// Marks the connection as a peer, which is drained last.
    pub(super) fn mark_as_peer(&mut self) {
        if !self.is_peer {
            self.is_peer = true;
            self.counted = self.draining.open_peers.token();
        }
    }

    /// Returns the token that is canceled when this connection should close.
    pub(super) fn end(&self) -> &CancellationToken {
        if self.is_peer {
            &self.draining.peers
        } else {
            &self.draining.clients
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn peers_drain_after_clients() {
        let draining = Draining::default();
        let (client, mut peer) = (draining.register(), draining.register());
        peer.mark_as_peer();
        draining.clients.cancel();
        assert!(client.end().is_cancelled() && !peer.end().is_cancelled());
        assert!(draining.end_clients().now_or_never().is_none());
        drop(client);
        draining.end_clients().await;
    }
}
