//! Streams this replica's status to its peers.

use std::{io, sync::Arc, time::Duration};

use infinicache_daemon::files;
use infinicache_host::{task, watch};
use infinicache_socket::{Listener, Stream};
use infinicache_wire::Secret;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Semaphore,
    time,
};
use tracing::debug;

use super::status::Status;

/// The maximum interval between status lines.
pub(crate) const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// The maximum length of a nonce in bytes, including a line ending.
const MAX_NONCE: usize = 65;

/// The range of the limit on connections, which is an eighth of that on open files. Every proxy and every
/// front keeps one, and each of 1,024 ranks may have a front.
const CONNECTIONS: (u64, u64) = (1024, 16_384);

/// How long a peer may take to send its nonce, and to receive each line.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Sends the status to every peer that connects. Never returns.
pub(crate) async fn serve(listener: Listener, own: watch::Receiver<Status>, secret: Secret) {
    let limit = (files::limit() / 8).clamp(CONNECTIONS.0, CONNECTIONS.1);
    let slots = Arc::new(Semaphore::new(limit as usize));
    loop {
        let slot = slots
            .clone()
            .acquire_owned()
            .await
            .expect("the semaphore is never closed");
        let (stream, peer) = infinicache_socket::accept(&listener).await;
        let (own, secret) = (own.clone(), secret.clone());
        task::spawn(async move {
            if let Err(error) = stream_status(stream, own, &secret).await {
                debug!(%peer, %error, "peer disconnected");
            }
            drop(slot);
        });
    }
}

async fn stream_status(
    mut stream: Stream,
    mut own: watch::Receiver<Status>,
    secret: &Secret,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let nonce = time::timeout(TIMEOUT, read_nonce(&mut stream)).await??;
    for sequence in 0.. {
        own.mark_unchanged();
        let line = own.borrow().to_line(secret, &nonce, sequence);
        time::timeout(TIMEOUT, stream.write_all(line.as_bytes())).await??;
        if let Ok(Err(watch::Closed)) = time::timeout(STATUS_INTERVAL, own.changed()).await {
            break;
        }
    }
    Ok(())
}

async fn read_nonce(stream: &mut Stream) -> io::Result<String> {
    let mut nonce = Vec::new();
    loop {
        match stream.read_u8().await? {
            b'\n' => return String::from_utf8(nonce).map_err(io::Error::other),
            _ if nonce.len() == MAX_NONCE => return Err(io::ErrorKind::InvalidData.into()),
            byte => nonce.push(byte),
        }
    }
}
