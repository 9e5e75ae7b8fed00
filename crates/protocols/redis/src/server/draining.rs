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
    // RENAME of_peers open_peers
    of_peers: TaskTracker,
}

impl Draining {
    /// Registers a connection. It counts as a client until it is marked as a peer.
    // RENAME enter register
    pub(super) fn enter(&self) -> ConnectionPlace {
        ConnectionPlace {
            draining: self.clone(),
            counted: self.open.token(),
            is_of_peer: false,
        }
    }

    /// Waits until all client connections have stopped running commands.
    pub(super) async fn end_clients(&self) {
        self.open.close();
        self.open.wait().await;
    }

    /// Waits until all peer connections have stopped running commands.
    pub(super) async fn end_peers(&self) {
        self.of_peers.close();
        self.of_peers.wait().await;
    }
}

/// A connection's registration as a client or a peer. Draining waits until it is dropped.
#[derive(Debug)]
// RENAME ConnectionPlace DrainGuard
pub(super) struct ConnectionPlace {
    draining: Draining,
    /// Counts the connection among the clients or the peers.
    counted: TaskTrackerToken,
    // RENAME is_of_peer is_peer
    is_of_peer: bool,
}

impl ConnectionPlace {
    /// Marks the connection as a peer, which is drained last.
    // RENAME is_of_peer mark_as_peer
    pub(super) fn is_of_peer(&mut self) {
        if !self.is_of_peer {
            self.is_of_peer = true;
            self.counted = self.draining.of_peers.token();
        }
    }

    /// Returns the token that is canceled when this connection should close.
    pub(super) fn end(&self) -> &CancellationToken {
        if self.is_of_peer {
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
        let (client, mut peer) = (draining.enter(), draining.enter());
        peer.is_of_peer();
        draining.clients.cancel();
        assert!(client.end().is_cancelled() && !peer.end().is_cancelled());
        assert!(draining.end_clients().now_or_never().is_none());
        drop(client);
        draining.end_clients().await;
    }
}
