//! Accepts clients and serves each one in its own task.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use infinicache_connection::Connection;
use infinicache_host::task;
use infinicache_resp::ClientMemory;
use infinicache_socket::{
    Stream, client_listener,
    client_listener::{ClientListener, ClientStream, while_true},
    link::LinkServer,
    tls::TlsServer,
};
use tokio::{sync::Semaphore, time};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{Instrument, debug, info, info_span, warn};

use crate::{
    caller::Caller, error::SessionError, leader::LeadingProxy, options::FrontOptions, session,
};

/// Serves clients on behalf of the leader until `shutdown` completes, then drains open connections.
///
/// Both futures are boxed so that the front is compiled in this crate, not in each caller.
pub fn serve(
    entrances: Vec<ClientListener>,
    leader: LeadingProxy,
    options: FrontOptions,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(serve_until(entrances, leader, options, shutdown))
}

async fn serve_until(
    entrances: Vec<ClientListener>,
    leader: LeadingProxy,
    options: FrontOptions,
    shutdown: impl Future,
) {
    let drain_timeout = options.drain_timeout;
    let front = Front {
        leader,
        memory: ClientMemory::default(),
        slots: Arc::new(Semaphore::new(options.max_connections)),
        options: Arc::new(options),
        connections: TaskTracker::new(),
        draining: CancellationToken::new(),
        abandoned: CancellationToken::new(),
    };
    let accepting = join_all(entrances.iter().map(|it| front.accept(it)));
    let connections = &front.connections;
    tokio::select! {
        biased;
        _ = shutdown => info!(open = connections.len(), "shutdown requested"),
        _ = accepting => {}
    }
    drop(entrances);
    front.draining.cancel();
    connections.close();
    if time::timeout(drain_timeout, connections.wait())
        .await
        .is_err()
    {
        warn!(open = connections.len(), "drain timed out");
        front.abandoned.cancel();
        connections.wait().await;
    }
}

/// State shared by all connections.
#[derive(Clone)]
struct Front {
    leader: LeadingProxy,
    memory: ClientMemory,
    slots: Arc<Semaphore>,
    options: Arc<FrontOptions>,
    connections: TaskTracker,
    /// Cancelled to close connections after their current command.
    draining: CancellationToken,
    /// Cancelled to close connections immediately.
    abandoned: CancellationToken,
}

impl Front {
    /// Accepts clients forever.
    async fn accept(&self, entrance: &ClientListener) {
        loop {
            let (stream, peer) = while_true(&self.options.accepts, || entrance.accept()).await;
            let Ok(slot) = self.slots.clone().try_acquire_owned() else {
                if entrance.tls.is_none() {
                    let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
                }
                debug!(%peer, "connection refused");
                continue;
            };
            // Do not capture the listener: it must close while connections are still draining.
            let (front, tls) = (self.clone(), entrance.tls.clone());
            let links = entrance.links.clone();
            let span = info_span!("connection", %peer);
            let connection = async move {
                let serving = front.serve_client(stream, tls.as_deref(), links.as_deref());
                let result = front.abandoned.run_until_cancelled(serving).await;
                debug!(?result, "closed");
                drop(slot);
            };
            task::spawn(self.connections.track_future(connection.instrument(span)));
        }
    }

    async fn serve_client(
        &self,
        stream: Stream,
        tls: Option<&TlsServer>,
        links: Option<&LinkServer>,
    ) -> Result<(), SessionError> {
        stream.set_nodelay(true)?;
        let (peer, local) = infinicache_socket::addresses(&stream)?;
        let peer = peer.to_string();
        let ClientStream {
            reader,
            writer,
            user,
            ..
        } = client_listener::establish_client_or_link(stream, tls, links).await?;
        let mut connection = Connection::new(reader, writer, self.options.timeouts);
        connection.limits().memory = self.memory.clone();
        let (leader, draining) = (self.leader.clone(), self.draining.clone());
        let client = Caller {
            peer,
            local,
            ports: self.options.ports,
            leader_tls_port: tls.map(|_| self.options.leader_tls_port.clone()),
            user,
        };
        session::serve(connection, &client, leader, &self.options, draining).await
    }
}
