//! Listeners for client connections, with or without TLS.

use std::{future::pending, io, net::SocketAddr, sync::Arc, time::Duration};

use infinicache_host::{boxed, watch};
use tokio::time;

use crate::{
    Listener, Stream,
    link::{Binding, LinkServer, LinkStream},
    maybe_tls::{MaybeTlsReader, MaybeTlsWriter},
    tls::TlsServer,
};

/// The timeout for a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a connection may be silent before it counts as a plain client. The handshake of a link
/// starts immediately, while a client may stay idle.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(2);

/// A listener for clients, with its TLS configuration.
#[derive(Clone, Debug)]
pub struct ClientListener {
    /// The listening socket. It closes when the last reference is dropped.
    pub listener: Arc<Listener>,
    /// The TLS server, if clients must use TLS.
    pub tls: Option<Arc<TlsServer>>,
    /// The server for encrypted links, if this plain port also accepts those.
    pub links: Option<Arc<LinkServer>>,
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
    /// The binding of the session, if this is an encrypted link.
    pub binding: Option<Binding>,
}

impl From<LinkStream> for ClientStream {
    fn from(link: LinkStream) -> Self {
        Self {
            reader: link.reader,
            writer: link.writer,
            user: None,
            binding: link.binding,
        }
    }
}

impl From<Arc<Listener>> for ClientListener {
    fn from(listener: Arc<Listener>) -> Self {
        Self {
            listener,
            tls: None,
            links: None,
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
        return Ok(LinkStream::plain(stream).into());
    };
    let handshake = time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream));
    let (reader, writer, user) = handshake.await.map_err(io::Error::from)??;
    Ok(ClientStream {
        reader,
        writer,
        user,
        binding: None,
    })
}

/// Like [`establish`], but if `links` is set, the connection may also start an encrypted link.
///
/// # Errors
///
/// Fails if a handshake fails or times out.
#[boxed]
pub async fn establish_client_or_link(
    stream: Stream,
    tls: Option<&TlsServer>,
    links: Option<&LinkServer>,
) -> io::Result<ClientStream> {
    if let (None, Some(links)) = (tls, links)
        && let Ok(Ok(1..)) = time::timeout(FIRST_BYTES_TIMEOUT, stream.peek(&mut [0])).await
    {
        let link = time::timeout(HANDSHAKE_TIMEOUT, links.accept(stream)).await??;
        return Ok(link.into());
    }
    establish(stream, tls).await
}
