//! The socket of one HTTP connection, with or without TLS.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use infinicache_socket::{
    Stream,
    client_listener::establish,
    maybe_tls::{MaybeTlsReader, MaybeTlsWriter},
    tls::TlsServer,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf},
    time::{self, Sleep},
};

use crate::heartbeat::INTERIM_RESPONSE;

/// The first byte of a TLS handshake. No HTTP request starts with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// How long a closed connection discards input in total, and how long it waits for more.
const LINGER: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(1));

/// A connection whose writes fail if the client reads nothing for a time.
pub(crate) struct Transport {
    reader: MaybeTlsReader,
    writer: MaybeTlsWriter,
    stall_timeout: Duration,
    /// The timer of the write that is blocked.
    stalled: Option<Pin<Box<Sleep>>>,
    /// Makes the next flush send an interim response, for which hyper has no API.
    pub(crate) is_interim_due: Arc<AtomicBool>,
    /// The unsent part of that response.
    interim: &'static [u8],
}

impl Transport {
    /// Performs the TLS handshake if there is a certificate and the client starts one.
    pub(crate) async fn new(
        stream: Stream,
        tls: Option<&TlsServer>,
        stall_timeout: Duration,
    ) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let mut first = [0];
        match tls {
            Some(_) => _ = time::timeout(stall_timeout, stream.peek(&mut first)).await??,
            None => time::timeout(stall_timeout, stream.readable()).await??,
        }
        let stream = establish(stream, tls.filter(|_| first == [TLS_HANDSHAKE])).await?;
        Ok(Self {
            reader: stream.reader,
            writer: stream.writer,
            stall_timeout,
            stalled: None,
            is_interim_due: Arc::default(),
            interim: &[],
        })
    }

    pub(crate) fn is_tls(&self) -> bool {
        matches!(self.reader, MaybeTlsReader::Tls(_))
    }

    /// Sends `last` and closes the connection. Closing a socket with unread input resets it, and a
    /// client that is still sending a rejected body would then lose the response.
    pub(crate) async fn close(&mut self, last: &[u8]) {
        let discard = async {
            self.write_all(last).await?;
            self.shutdown().await?;
            let mut buffer = vec![0; 16 << 10];
            while time::timeout(LINGER.1, self.reader.read(&mut buffer)).await?? > 0 {}
            io::Result::Ok(())
        };
        let _ = time::timeout(LINGER.0, discard).await;
    }

    fn poll_interim(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.interim.is_empty() {
            match ready!(Pin::new(&mut self.writer).poll_write(context, self.interim))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.interim = &self.interim[written..],
            }
        }
        Poll::Ready(Ok(()))
    }

    fn watch<T>(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut MaybeTlsWriter>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.poll_interim(context)?.is_ready()
            && let Poll::Ready(result) = write(Pin::new(&mut self.writer), context)
        {
            self.stalled = None;
            return Poll::Ready(result);
        }
        let timer = || Box::pin(time::sleep(self.stall_timeout));
        let stalled = self.stalled.get_or_insert_with(timer);
        ready!(stalled.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(context, buffer)
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.watch(context, |it, context| it.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.watch(context, |it, context| {
            it.poll_write_vectored(context, slices)
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // hyper has written all that it had buffered, so this lies between two responses.
        if self.interim.is_empty() && self.is_interim_due.swap(false, Relaxed) {
            self.interim = INTERIM_RESPONSE;
        }
        self.watch(context, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.watch(context, AsyncWrite::poll_shutdown)
    }
}
