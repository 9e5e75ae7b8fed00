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
    /// Connections of clients that may run commands, and all that may.
    open: TaskTracker,
    all: TaskTracker,
}

impl Draining {
    /// A connection of a client, as far as is known.
    pub(super) fn enter(&self) -> ConnectionPlace {
        ConnectionPlace {
            draining: self.clone(),
            client: Some(self.open.token()),
            _among_all: self.all.token(),
        }
    }

    /// Waits until no client runs commands any more.
    pub(super) async fn end_clients(&self) {
        self.open.close();
        self.open.wait().await;
    }

    /// Waits until no connection runs commands any more.
    pub(super) async fn end_all(&self) {
        self.all.close();
        self.all.wait().await;
    }
}

/// The place of a connection in that order.
#[derive(Debug)]
pub(super) struct ConnectionPlace {
    draining: Draining,
    /// Counted among the clients, unless it is of a peer.
    client: Option<TaskTrackerToken>,
    _among_all: TaskTrackerToken,
}

impl ConnectionPlace {
    /// It has turned out to be of a peer.
    pub(super) fn is_of_peer(&mut self) {
        self.client = None;
    }

    /// Cancelled when it shall end.
    pub(super) fn end(&self) -> &CancellationToken {
        if self.client.is_some() {
            &self.draining.clients
        } else {
            &self.draining.peers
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
