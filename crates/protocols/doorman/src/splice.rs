//! Forwards bytes between a client and a proxy once the cache is awake.
//!
//! An idle connection may belong to a subscriber, so it stays open unless the doorman is near its
//! connection limit. The client then reconnects, directly to a proxy.

use std::{
    io,
    pin::pin,
    time::{Duration, Instant},
};

use futures_util::future::{Either, select};
use infinicache_host::clock;
use infinicache_socket::Stream;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    sync::SemaphorePermit,
    time,
};

/// How long a connection may be idle in a crowded doorman, or a write may block.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// How long a client may take to read its last reply and close the connection.
pub(crate) const LINGER: Duration = Duration::from_secs(1);

/// How long a TLS handshake keeps other held clients waiting.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The buffer size for the first reply. Larger reads bypass the buffer.
const FIRST_REPLY: usize = 512;

/// The buffer size for each direction, in bytes.
const BUFFER_SIZE: usize = 16 << 10;

/// Forwards bytes both ways until the proxy closes its connection, either side fails, or both are
/// idle while the doorman `is_crowded`. Releases `permit` at the first reply, or after
/// [`PERMIT_TIMEOUT`].
pub(crate) async fn splice(
    client: Stream,
    proxy: Stream,
    permit: Option<SemaphorePermit<'_>>,
    is_crowded: impl Fn() -> bool,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    let (from_client, to_client) = client.into_split();
    let (from_proxy, to_proxy) = proxy.into_split();
    let last = LastByte(Mutex::new(clock::now()));
    let requests = pin!(forward(from_client, to_proxy, &last, &is_crowded));
    let replies = pin!(async {
        let mut from_proxy = BufReader::with_capacity(FIRST_REPLY, from_proxy);
        if let Ok(first) = time::timeout(PERMIT_TIMEOUT, from_proxy.fill_buf()).await {
            first?;
        }
        drop(permit);
        forward(from_proxy, to_client, &last, &is_crowded).await
    });
    match select(replies, requests).await {
        // A pooled client may not notice the close for a long time, and would keep its slot.
        Either::Left((Ok(()), requests)) => time::timeout(LINGER, requests).await?,
        // A client that has only closed its sending side still gets its replies.
        Either::Right((Ok(()), replies)) => replies.await,
        Either::Left((failed, _)) | Either::Right((failed, _)) => failed,
    }
}

/// The time of the last activity in either direction.
struct LastByte(Mutex<Instant>);

impl LastByte {
    fn touch(&self) {
        *self.0.lock() = clock::now();
    }

    /// Returns the time at which the connection counts as idle.
    fn deadline(&self) -> Instant {
        *self.0.lock() + IDLE_TIMEOUT
    }
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    last: &LastByte,
    is_crowded: &impl Fn() -> bool,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_SIZE];
    loop {
        let deadline = last.deadline();
        let Ok(read) = time::timeout_at(deadline.into(), from.read(&mut buffer)).await else {
            if last.deadline() > deadline {
                // The other direction was active in the meantime.
                continue;
            }
            if is_crowded() {
                return to.shutdown().await;
            }
            last.touch();
            continue;
        };
        last.touch();
        match read? {
            0 => return to.shutdown().await,
            count => time::timeout(IDLE_TIMEOUT, to.write_all(&buffer[..count])).await??,
        }
        last.touch();
    }
}
