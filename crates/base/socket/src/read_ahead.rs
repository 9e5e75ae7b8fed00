//! Large reads under TLS. By itself, rustls makes a system call for every 4 to 18 KiB.

use std::{
    io::{self, IoSlice},
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::Stream;

/// The size of a large read. It fits in a processor's second-level cache, and is below the size for
/// which glibc maps new memory.
const BUFFER_BYTES: usize = 120 << 10;

/// A stream that reads ahead during a burst of input. It has no buffer while it waits.
#[derive(Debug)]
pub struct ReadAhead {
    pub(crate) stream: Stream,
    buffer: Vec<u8>,
    /// The number of bytes in `buffer` that have been returned.
    taken: usize,
    /// True if the last read from the socket was full, so that more has probably arrived.
    expects_more: bool,
}

impl ReadAhead {
    pub(crate) fn new(stream: Stream) -> Self {
        Self {
            stream,
            buffer: Vec::new(),
            taken: 0,
            expects_more: false,
        }
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.buffer.is_empty() {
            if !std::mem::take(&mut this.expects_more) {
                ready!(Pin::new(&mut this.stream).poll_read(context, into))?;
                this.expects_more = into.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            let mut buffer = Vec::with_capacity(BUFFER_BYTES);
            let count = ready!(pin!(this.stream.read_buf(&mut buffer)).poll(context))?;
            this.expects_more = count == BUFFER_BYTES;
            this.buffer = buffer;
        }
        let rest = &this.buffer[this.taken..];
        let count = rest.len().min(into.remaining());
        into.put_slice(&rest[..count]);
        this.taken += count;
        if this.taken == this.buffer.len() {
            this.buffer = Vec::new();
            this.taken = 0;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReadAhead {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
