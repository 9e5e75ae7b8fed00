//! One connection to a proxy's Redis port: requests out, answers in, one at a time.
//!
//! To the proxy, what is opened over a connection belongs to it, and ends with
//! it. Here a connection may be closed because a request over it was cancelled,
//! which has nothing to do with what was opened over it before. So a caller that
//! opens something gets an [`Owner`], and the socket stays open for as long as
//! that.

use std::{io, sync::Arc};

use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, future::try_join};
use infinicache_resp::{reply, request};
use infinicache_socket::maybe_tls::{MaybeTlsReader, MaybeTlsWriter};
use redis_protocol::resp2::types::BytesFrame;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Mutex,
    task::unconstrained,
};

/// Longest answer: a thousand of the longest keys.
const MOST_ANSWER: usize = 256 << 20;

/// The two halves of a socket.
pub type Halves = (MaybeTlsReader, MaybeTlsWriter);

/// A connection that carries one request at a time.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Only this locks it: owners hold it.
    socket: Arc<Mutex<Halves>>,
    buffer: BytesMut,
}

/// Keeps a connection open, whether it is of use for requests or not.
#[derive(Clone, Debug)]
pub(crate) struct Owner(pub(crate) Arc<Mutex<Halves>>);

impl Connection {
    /// Speaks over a socket.
    pub(crate) fn new(socket: Halves) -> Self {
        Self {
            socket: Arc::new(Mutex::new(socket)),
            buffer: BytesMut::new(),
        }
    }

    /// What keeps it open.
    pub(crate) fn owner(&self) -> Owner {
        Owner(self.socket.clone())
    }

    /// Sends a request and waits for its answer.
    ///
    /// # Errors
    ///
    /// The connection is of no use then. [`io::ErrorKind::UnexpectedEof`] if the peer closed it.
    ///
    /// # Cancellation
    ///
    /// Not safe: the answer would be taken for that of the next request.
    pub(crate) async fn exchange(&mut self, request: &[Bytes]) -> io::Result<BytesFrame> {
        let mut encoded = BytesMut::new();
        request::encode(&mut encoded, request);
        let (reader, writer) = &mut *self.socket.lock().await;
        writer.write_all(&encoded).await?;
        receive(reader, &mut self.buffer).await
    }

    /// Sends several requests at once and returns their replies in order.
    ///
    /// Errors and cancellation are as for [`Self::exchange`].
    pub(crate) async fn pipeline(
        &mut self,
        requests: &[Vec<Bytes>],
    ) -> io::Result<Vec<BytesFrame>> {
        let mut encoded = BytesMut::new();
        for request in requests {
            request::encode(&mut encoded, request);
        }
        let (reader, writer) = &mut *self.socket.lock().await;
        let buffer = &mut self.buffer;
        let receive_all = async {
            let mut replies = Vec::with_capacity(requests.len());
            for _ in requests {
                replies.push(receive(reader, buffer).await?);
            }
            Ok(replies)
        };
        // Reading while writing: a proxy stops reading requests when its replies back up.
        let ((), replies) = try_join(writer.write_all(&encoded), receive_all).await?;
        Ok(replies)
    }

    /// Whether the peer has neither closed the connection nor said anything out of turn.
    pub(crate) fn is_quiet(&self) -> bool {
        let Ok(mut socket) = self.socket.try_lock() else {
            return false;
        };
        let mut byte = [0];
        let read = unconstrained(socket.0.read(&mut byte));
        read.now_or_never().is_none() && self.buffer.is_empty()
    }

    /// The bare socket, and what was read of it but belongs to no answer.
    ///
    /// # Panics
    ///
    /// If anything was opened over it.
    pub(crate) fn into_inner(self) -> (Halves, BytesMut) {
        let socket = Arc::into_inner(self.socket).expect("nothing was opened over it");
        (socket.into_inner(), self.buffer)
    }
}

/// Reads the next reply. `buffer` keeps whatever arrived after it.
async fn receive(reader: &mut MaybeTlsReader, buffer: &mut BytesMut) -> io::Result<BytesFrame> {
    loop {
        let taken = reply::take(buffer, MOST_ANSWER);
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        if let Some(answer) = taken.map_err(invalid)? {
            return Ok(answer);
        }
        if reader.read_buf(buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
