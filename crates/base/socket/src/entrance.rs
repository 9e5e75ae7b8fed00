//! Where clients come in: a port for plain connections, one for TLS, or both.

use std::{future::pending, io, net::SocketAddr, sync::Arc, time::Duration};

use infinicache_host::watch;
use tokio::time;

use crate::{
    Listener, Stream,
    maybe_tls::{MaybeTlsReader, MaybeTlsWriter, plain},
    tls::TlsServer,
};

/// How long a client may take to shake hands.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// A port, and what its clients see of TLS.
#[derive(Clone, Debug)]
pub struct Entrance {
    /// The port, which closes when no one has it any more.
    pub listener: Arc<Listener>,
    /// What its clients see of TLS, if they come under it.
    pub tls: Option<Arc<TlsServer>>,
    /// Whether only other processes of the pool may come in here.
    pub is_for_peers: bool,
    /// Whether this process may accept connections now, if the port is [shared](crate::shared).
    pub is_accepting: Option<watch::Receiver<bool>>,
}

impl Entrance {
    /// Waits for the next connection that this process may accept.
    ///
    /// # Cancellation
    ///
    /// Safe.
    pub async fn accept(&self) -> (Stream, SocketAddr) {
        match &self.is_accepting {
            Some(is_accepting) => while_true(is_accepting, || crate::accept(&self.listener)).await,
            None => crate::accept(&self.listener).await,
        }
    }
}

/// Runs `work` only while `condition` is true: it is cancelled when the condition becomes false, and
/// started again when it becomes true. A condition whose sender is gone keeps its last value.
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

/// A connection that commands can come over.
#[derive(Debug)]
pub struct Entered {
    /// What is received.
    pub reader: MaybeTlsReader,
    /// What is sent.
    pub writer: MaybeTlsWriter,
    /// The name of the user whose certificate the client has proved to own.
    pub user: Option<String>,
}

impl From<Arc<Listener>> for Entrance {
    fn from(listener: Arc<Listener>) -> Self {
        Self {
            listener,
            tls: None,
            is_for_peers: false,
            is_accepting: None,
        }
    }
}

/// Lets a client in that has connected, by TLS if that is served.
///
/// # Errors
///
/// If it does not shake hands as it should, within a time.
pub async fn enter(stream: Stream, tls: Option<&TlsServer>) -> io::Result<Entered> {
    let Some(tls) = tls else {
        let (reader, writer) = plain(stream);
        return Ok(Entered {
            reader,
            writer,
            user: None,
        });
    };
    let shaking = time::timeout(HANDSHAKE, tls.accept(stream));
    let (reader, writer, user) = shaking.await.map_err(io::Error::from)??;
    Ok(Entered {
        reader,
        writer,
        user,
    })
}
