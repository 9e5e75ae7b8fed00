//! Ends each read from an origin at a block boundary of the response body.
//!
//! hyper passes on what each read returns as one piece. A piece that is exactly one block goes to the
//! readers and the nodes as it is, and a block that spans pieces must be copied. Reads return whole blocks
//! whenever the origin is ahead of the cache, which is when the CPU limits a fill.
//!
//! Only the lengths of reads depend on this module, so a wrong guess about the body costs just that copy.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use hyper_util::client::legacy::connect::{Connected, Connection};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf, Take};

/// The size of the blocks into which the cache cuts a page, and of the units that it sends to the nodes.
pub(crate) const BLOCK_BYTES: usize = 256 << 10;

const END_OF_HEADERS: &[u8] = b"\r\n\r\n";

/// An HTTP/1.1 client's connection, after decryption.
pub(crate) struct Aligned<T> {
    io: Take<T>,
    /// The position in the current block, or `None` between a request and the start of its response.
    offset: Option<usize>,
}

impl<T: AsyncRead> Aligned<T> {
    pub(crate) fn new(io: T) -> Self {
        Self {
            io: io.take(0),
            offset: None,
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Aligned<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let offset = self.offset.unwrap_or(0);
        let start = buffer.filled().len();
        self.io.set_limit((BLOCK_BYTES - offset) as u64);
        ready!(Pin::new(&mut self.io).poll_read(context, buffer))?;
        let mut body = &buffer.filled()[start..];
        if self.offset.is_none()
            && let Some(end) = body
                .windows(END_OF_HEADERS.len())
                .position(|bytes| bytes == END_OF_HEADERS)
        {
            body = &body[end + END_OF_HEADERS.len()..];
        }
        self.offset = Some((offset + body.len()) % BLOCK_BYTES);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Aligned<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.offset = None;
        Pin::new(self.io.get_mut()).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.get_ref().is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.io.get_mut()).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.io.get_mut()).poll_shutdown(context)
    }
}

impl<T: AsyncRead + Connection> Connection for Aligned<T> {
    fn connected(&self) -> Connected {
        self.io.get_ref().connected()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::TryStreamExt;
    use http_body_util::{BodyExt, Empty};
    use hyper::{Request, client::conn::http1};
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn pieces_of_each_response_end_at_block_boundaries() {
        let body: Vec<u8> = (0..8 * BLOCK_BYTES + 77).map(|at| at as u8).collect();
        let (client, mut server) = duplex(2 * body.len());
        let (mut sender, connection) = http1::Builder::new()
            .max_buf_size(BLOCK_BYTES)
            .handshake(TokioIo::new(Aligned::new(client)))
            .await
            .unwrap();
        tokio::spawn(connection);
        // The second response starts in the middle of a block of the first, and has longer headers.
        for header in ["a", "a longer header"] {
            sender.ready().await.unwrap();
            let response = sender.send_request(Request::new(Empty::<Bytes>::new()));
            assert!(server.read(&mut [0; 1024]).await.unwrap() > 0);
            let length = body.len();
            let head =
                format!("HTTP/1.1 200 OK\r\nx: {header}\r\ncontent-length: {length}\r\n\r\n");
            let bytes = [head.as_bytes(), &body].concat();
            server.write_all(&bytes).await.unwrap();
            let pieces = response.await.unwrap().into_body().into_data_stream();
            let pieces: Vec<Bytes> = pieces.try_collect().await.unwrap();
            assert!(pieces.concat() == body);
            let lengths: Vec<usize> = pieces.iter().map(Bytes::len).collect();
            // hyper starts with short reads, and the headers shorten the first block's.
            let (_, last) = lengths.split_at(lengths.len() - 7);
            assert_eq!(last[..6], [BLOCK_BYTES; 6], "{lengths:?}");
            assert_eq!(last[6], 77);
        }
    }
}
