//! The order in which connections end when the proxy is to go: first those of its own clients.
//!
//! A front, or another proxy, serves clients of its own over its connections. These are served on
//! until there is nothing else to wait for, and find the next proxy as soon as this one has given up.

use tokio_util::{
    sync::CancellationToken,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

/// When connections shall end.
#[derive(Clone, Debug, Default)]
pub(super) struct Draining {
    /// Those of clients, between two commands.
    pub(super) clients: CancellationToken,
    /// The same of peers.
    pub(super) peers: CancellationToken,
    /// Connections of clients, and of peers, that may run commands.
    open: TaskTracker,
    of_peers: TaskTracker,
}

impl Draining {
    /// A connection of a client, as far as is known.
    pub(super) fn enter(&self) -> ConnectionPlace {
        ConnectionPlace {
            draining: self.clone(),
            counted: self.open.token(),
            is_of_peer: false,
        }
    }

    /// Waits until no client runs commands any more.
    pub(super) async fn end_clients(&self) {
        self.open.close();
        self.open.wait().await;
    }

    /// Waits until no peer runs commands any more.
    pub(super) async fn end_peers(&self) {
        self.of_peers.close();
        self.of_peers.wait().await;
    }
}

/// The place of a connection in that order.
#[derive(Debug)]
pub(super) struct ConnectionPlace {
    draining: Draining,
    /// Among the clients, or the peers.
    counted: TaskTrackerToken,
    is_of_peer: bool,
}

impl ConnectionPlace {
    /// It has turned out to be of a peer.
    pub(super) fn is_of_peer(&mut self) {
        if !self.is_of_peer {
            self.is_of_peer = true;
            self.counted = self.draining.of_peers.token();
        }
    }

    /// Cancelled when it shall end.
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
    async fn a_peer_ends_after_the_last_client() {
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
