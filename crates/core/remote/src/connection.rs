//! A request-reply connection to a proxy's Redis port.
//!
//! The proxy ties writes and read leases to the connection that opened them, and ends them when it
//! closes. The client discards a connection when a request on it is canceled, which must not affect
//! anything opened earlier. A caller that opens something therefore gets an [`Owner`], which keeps
//! the socket open.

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

/// The maximum reply size in bytes, enough for a thousand keys of the maximum length.
const MAX_REPLY_BYTES: usize = 256 << 20;

/// The most bytes of a streamed reply that one read asks for.
const PART_BYTES: u64 = 512 << 10;

/// The least space for one read of replies, enough for the location of a wide value.
const MIN_READ_BYTES: usize = 4 << 10;

/// The two halves of a socket.
pub type Halves = (MaybeTlsReader, MaybeTlsWriter);

/// A connection that carries one request at a time.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Only the connection locks the socket. An [`Owner`] merely keeps it open.
    socket: Arc<Mutex<Halves>>,
    buffer: BytesMut,
    is_local: bool,
}

/// A guard that keeps a socket open, even after its [`Connection`] has been discarded.
#[derive(Clone, Debug)]
pub(crate) struct Owner(pub(crate) Arc<Mutex<Halves>>);

impl Connection {
    /// Wraps a connected socket.
    pub(crate) fn new(socket: Halves) -> Self {
        Self {
            is_local: matches!(socket.0, MaybeTlsReader::Local(_)),
            socket: Arc::new(Mutex::new(socket)),
            buffer: BytesMut::new(),
        }
    }

    /// Returns whether the proxy is in this process.
    pub(crate) fn is_local(&self) -> bool {
        self.is_local
    }

    /// Returns a guard that keeps the socket open.
    pub(crate) fn owner(&self) -> Owner {
        Owner(self.socket.clone())
    }

    /// Sends a request and waits for its reply.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::UnexpectedEof`] if the peer closed the connection. Discard it on any error.
    ///
    /// # Cancellation
    ///
    /// Not cancel safe: the reply would be mistaken for the reply to the next request.
    pub(crate) async fn exchange(&mut self, request: &[Bytes]) -> io::Result<BytesFrame> {
        let mut encoded = BytesMut::new();
        request::encode(&mut encoded, request);
        let (reader, writer) = &mut *self.socket.lock().await;
        writer.write_all(&encoded).await?;
        receive(reader, &mut self.buffer).await
    }

    /// Sends both lists of requests in one batch and returns their replies in order.
    ///
    /// Errors and cancellation are as for [`Self::exchange`].
    pub(crate) async fn pipeline(
        &mut self,
        requests: [&[Vec<Bytes>]; 2],
    ) -> io::Result<Vec<BytesFrame>> {
        let count = requests[0].len() + requests[1].len();
        let mut encoded = BytesMut::with_capacity(256 * count);
        for request in requests.into_iter().flatten() {
            request::encode(&mut encoded, request);
        }
        let (reader, writer) = &mut *self.socket.lock().await;
        let buffer = &mut self.buffer;
        let receive_all = async {
            let mut replies = Vec::with_capacity(count);
            for _ in 0..count {
                replies.push(receive(reader, buffer).await?);
            }
            Ok(replies)
        };
        // Reading while writing: a proxy stops reading requests when its replies back up.
        let ((), replies) = try_join(writer.write_all(&encoded), receive_all).await?;
        Ok(replies)
    }

    /// Sends a request whose reply is a long bulk string. Returns its length, or the error reply.
    /// The caller reads the bytes with [`Self::read_part`], and then calls [`Self::end_bulk`].
    ///
    /// Errors and cancellation are as for [`Self::exchange`].
    pub(crate) async fn begin_bulk(
        &mut self,
        request: &[Bytes],
    ) -> io::Result<Result<u64, String>> {
        let mut encoded = BytesMut::new();
        request::encode(&mut encoded, request);
        self.socket.lock().await.1.write_all(&encoded).await?;
        let line = self.read_line().await?;
        if let Some(error) = line.strip_prefix('-') {
            return Ok(Err(error.to_owned()));
        }
        let length = line.strip_prefix('$').and_then(|it| it.parse().ok());
        length
            .map(Ok)
            .ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Returns between 1 and `most` bytes of a bulk string.
    pub(crate) async fn read_part(&mut self, most: u64) -> io::Result<Bytes> {
        if self.buffer.is_empty() {
            self.fill(most.min(PART_BYTES) as usize).await?;
        }
        let length = most.min(self.buffer.len() as u64) as usize;
        Ok(self.buffer.split_to(length).freeze())
    }

    /// Reads the line ending after a bulk string.
    pub(crate) async fn end_bulk(&mut self) -> io::Result<()> {
        self.read_line().await.map(drop)
    }

    async fn read_line(&mut self) -> io::Result<String> {
        loop {
            if let Some(end) = self.buffer.iter().position(|it| *it == b'\n') {
                let line = self.buffer.split_to(end + 1);
                return Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned());
            } else if self.buffer.len() as u64 > PART_BYTES {
                return Err(io::ErrorKind::InvalidData.into());
            }
            self.fill(1 << 10).await?;
        }
    }

    async fn fill(&mut self, capacity: usize) -> io::Result<()> {
        self.buffer.reserve(capacity);
        match self
            .socket
            .lock()
            .await
            .0
            .read_buf(&mut self.buffer)
            .await?
        {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Returns whether the connection is still open and has no unsolicited data to read.
    pub(crate) fn is_reusable(&self) -> bool {
        let Ok(mut socket) = self.socket.try_lock() else {
            return false;
        };
        let mut byte = [0];
        let read = unconstrained(socket.0.read(&mut byte));
        read.now_or_never().is_none() && self.buffer.is_empty()
    }

    /// Returns the socket and any bytes received after the last reply.
    ///
    /// # Panics
    ///
    /// Panics if an [`Owner`] of the connection exists.
    pub(crate) fn into_inner(self) -> (Halves, BytesMut) {
        let socket = Arc::into_inner(self.socket).expect("the connection has no owners");
        (socket.into_inner(), self.buffer)
    }
}

/// Reads the next reply. `buffer` keeps whatever arrived after it.
async fn receive(reader: &mut MaybeTlsReader, buffer: &mut BytesMut) -> io::Result<BytesFrame> {
    loop {
        let taken = reply::take(buffer, MAX_REPLY_BYTES);
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        match taken.map_err(invalid)? {
            // It is no reply: the server has not read the request.
            Some(BytesFrame::Error(text)) if &*text == crate::released::TOO_MANY_CLIENTS => {
                return Err(io::Error::new(
                    io::ErrorKind::ResourceBusy,
                    crate::released::TOO_MANY_CLIENTS,
                ));
            }
            Some(reply) => return Ok(reply),
            None => {}
        }
        // By itself, the buffer would grow by 64 bytes, and each step would take a read.
        if buffer.capacity() - buffer.len() < MIN_READ_BYTES {
            buffer.reserve(2 * MIN_READ_BYTES);
        }
        if reader.read_buf(buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
