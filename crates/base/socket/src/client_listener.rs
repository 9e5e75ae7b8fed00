//! Listeners for client connections, with or without TLS.

use std::{future::pending, io, net::SocketAddr, sync::Arc, time::Duration};

use infinicache_host::watch;
use tokio::time;

use crate::{
    Listener, Stream,
    maybe_tls::{MaybeTlsReader, MaybeTlsWriter, plain},
    tls::TlsServer,
};

/// The timeout for a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A listener for clients, with its TLS configuration.
#[derive(Clone, Debug)]
pub struct ClientListener {
    /// The listening socket. It closes when the last reference is dropped.
    pub listener: Arc<Listener>,
    /// The TLS server, if clients must use TLS.
    pub tls: Option<Arc<TlsServer>>,
    /// True if only other processes of the pool may connect.
    pub is_for_peers: bool,
    /// For a [shared](crate::shared) port, true while this process may accept connections.
    pub is_accepting: Option<watch::Receiver<bool>>,
}

impl ClientListener {
    /// Waits for the next connection that this process may accept.
    ///
    /// # Cancellation
    ///
    /// Cancel safe.
    pub async fn accept(&self) -> (Stream, SocketAddr) {
        match &self.is_accepting {
            Some(is_accepting) => while_true(is_accepting, || crate::accept(&self.listener)).await,
            None => crate::accept(&self.listener).await,
        }
    }
}

/// Runs `work` only while `condition` is true. It is canceled when the condition becomes false, and
/// restarted when it becomes true. If the sender is dropped, the condition keeps its last value.
pub async fn while_true<F: Future>(
    condition: &watch::Receiver<bool>,
    work: impl Fn() -> F,
) -> F::Output {
    let mut condition = condition.clone();
    loop {
        until(&mut condition, true).await;
        tokio::select! {
            biased;
            () = until(&mut condition, false) => {}
            output = work() => return output,
        }
    }
}

async fn until(condition: &mut watch::Receiver<bool>, value: bool) {
    if condition.wait_for(|it| *it == value).await.is_err() {
        pending::<()>().await;
    }
}

/// A client connection that is ready for commands.
#[derive(Debug)]
pub struct ClientStream {
    /// The read half.
    pub reader: MaybeTlsReader,
    /// The write half.
    pub writer: MaybeTlsWriter,
    /// The user name from the client's verified certificate.
    pub user: Option<String>,
}

impl From<Arc<Listener>> for ClientListener {
    fn from(listener: Arc<Listener>) -> Self {
        Self {
            listener,
            tls: None,
            is_for_peers: false,
            is_accepting: None,
        }
    }
}

/// Prepares an accepted connection for commands, performing the TLS handshake if `tls` is set.
///
/// # Errors
///
/// Fails if the TLS handshake fails or times out.
pub async fn establish(stream: Stream, tls: Option<&TlsServer>) -> io::Result<ClientStream> {
    let Some(tls) = tls else {
        let (reader, writer) = plain(stream);
        return Ok(ClientStream {
            reader,
            writer,
            user: None,
        });
    };
    let handshake = time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream));
    let (reader, writer, user) = handshake.await.map_err(io::Error::from)??;
    Ok(ClientStream {
        reader,
        writer,
        user,
    })
}
