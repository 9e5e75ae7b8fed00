//! The halves of a connection that may use TLS.
//!
//! For a plain connection, the only overhead is one enum match per call.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, split},
    net::TcpStream,
    runtime::Handle,
};
use tokio_rustls::TlsStream;

use crate::{
    ReadHalf, Stream, WriteHalf, migrate,
    read_ahead::ReadAhead,
    records::{reader::RecordReader, writer::RecordWriter},
    renew, zero_copy,
};

/// The read half of a plain or TLS connection.
#[derive(Debug)]
pub enum MaybeTlsReader {
    /// A plain connection.
    Plain(ReadHalf),
    /// A TLS connection.
    Tls(tokio::io::ReadHalf<TlsStream<ReadAhead>>),
    /// An encrypted [link](crate::link).
    Link(Box<RecordReader>),
    /// A connection [within the process](crate::local).
    Local(DuplexStream),
}

/// The write half of a plain or TLS connection.
#[derive(Debug)]
pub enum MaybeTlsWriter {
    /// A plain connection.
    Plain(WriteHalf),
    /// A TLS connection.
    Tls(TlsWriter),
    /// An encrypted [link](crate::link).
    Link(Box<RecordWriter>),
    /// A connection [within the process](crate::local).
    Local(DuplexStream),
}

/// The write half of a TLS connection.
///
/// Like a plain socket, it reports bytes as written only once the kernel has them, not when they
/// are encrypted, so callers need not flush. After canceling a write, the caller must start the
/// next one with the same bytes.
#[derive(Debug)]
pub struct TlsWriter {
    stream: tokio::io::WriteHalf<TlsStream<ReadAhead>>,
    /// Number of bytes that have been encrypted but not yet reported as written.
    taken: usize,
}

/// Splits a plain connection into its halves.
pub fn plain(stream: Stream) -> (MaybeTlsReader, MaybeTlsWriter) {
    let (reader, writer) = stream.into_split();
    (MaybeTlsReader::Plain(reader), MaybeTlsWriter::Plain(writer))
}

pub(crate) fn encrypted(stream: TlsStream<ReadAhead>) -> (MaybeTlsReader, MaybeTlsWriter) {
    let (reader, stream) = split(stream);
    let writer = TlsWriter { stream, taken: 0 };
    (MaybeTlsReader::Tls(reader), MaybeTlsWriter::Tls(writer))
}

/// Moves a plain or TLS connection to the I/O driver of `runtime`.
///
/// # Errors
///
/// Fails if the halves belong to different connections or a system call fails.
pub fn migrate_maybe_tls(
    reader: MaybeTlsReader,
    writer: MaybeTlsWriter,
    runtime: &Handle,
) -> io::Result<(MaybeTlsReader, MaybeTlsWriter)> {
    match (reader, writer) {
        (MaybeTlsReader::Plain(reader), MaybeTlsWriter::Plain(writer)) => {
            let (reader, writer) = migrate(reader, writer, runtime)?;
            Ok((MaybeTlsReader::Plain(reader), MaybeTlsWriter::Plain(writer)))
        }
        (MaybeTlsReader::Tls(reader), MaybeTlsWriter::Tls(writer))
            if reader.is_pair_of(&writer.stream) =>
        {
            let mut stream = reader.unsplit(writer.stream);
            renew(&mut stream.get_mut().0.stream, runtime)?;
            let (reader, stream) = split(stream);
            let writer = TlsWriter { stream, ..writer };
            Ok((MaybeTlsReader::Tls(reader), MaybeTlsWriter::Tls(writer)))
        }
        (MaybeTlsReader::Link(mut reader), MaybeTlsWriter::Link(mut writer)) => {
            (reader.socket, writer.socket) = migrate(reader.socket, writer.socket, runtime)?;
            Ok((MaybeTlsReader::Link(reader), MaybeTlsWriter::Link(writer)))
        }
        halves @ (MaybeTlsReader::Local(_), MaybeTlsWriter::Local(_)) => Ok(halves),
        _ => Err(io::Error::other(
            "the halves belong to different connections",
        )),
    }
}

impl MaybeTlsWriter {
    /// Returns a writer that always copies, and so never looks for [registered](crate::zero_copy)
    /// bytes.
    pub fn into_copying(self) -> Box<dyn AsyncWrite + Send + Unpin> {
        match self {
            Self::Plain(half) => Box::new(half),
            other => Box::new(other),
        }
    }

    /// Writes like [`AsyncWrite::poll_write_vectored`], but always copies.
    pub fn poll_write_copying(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(half) => Pin::new(half).poll_write_vectored(context, slices),
            other => Pin::new(other).poll_write_vectored(context, slices),
        }
    }

    /// Returns the kernel's socket of a plain connection or an encrypted link, unless it is simulated.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(half) => zero_copy::tcp(half),
            Self::Link(half) => zero_copy::tcp(&half.socket),
            Self::Tls(_) | Self::Local(_) => None,
        }
    }

    /// Returns the memory in bytes of an encrypted link's records that wait for the kernel.
    pub fn buffer_bytes(&self) -> usize {
        match self {
            Self::Link(half) => half.buffer_bytes(),
            _ => 0,
        }
    }
}

impl AsyncRead for MaybeTlsReader {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(half) => Pin::new(half).poll_read(context, buffer),
            Self::Tls(half) => Pin::new(half).poll_read(context, buffer),
            Self::Link(half) => half.poll_read(context, buffer),
            Self::Local(half) => Pin::new(half).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for MaybeTlsWriter {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(half) if bytes.len() >= infinicache_zero_copy::MIN_BYTES => {
                zero_copy::poll_write(half, context, &[io::IoSlice::new(bytes)])
            }
            Self::Plain(half) => Pin::new(half).poll_write(context, bytes),
            Self::Tls(half) => half.write(context, &[io::IoSlice::new(bytes)]),
            Self::Link(half) => half.poll_write(context, &[io::IoSlice::new(bytes)]),
            Self::Local(half) => Pin::new(half).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(half) => zero_copy::poll_write(half, context, slices),
            Self::Tls(half) => half.write(context, slices),
            Self::Link(half) => half.poll_write(context, slices),
            Self::Local(half) => Pin::new(half).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(half) => Pin::new(half).poll_flush(context),
            Self::Tls(half) => Pin::new(&mut half.stream).poll_flush(context),
            Self::Link(half) => half.poll_flush(context),
            Self::Local(half) => Pin::new(half).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(half) => Pin::new(half).poll_shutdown(context),
            Self::Tls(half) => Pin::new(&mut half.stream).poll_shutdown(context),
            Self::Link(half) => half.poll_shutdown(context),
            Self::Local(half) => Pin::new(half).poll_shutdown(context),
        }
    }
}

impl TlsWriter {
    fn write(
        &mut self,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut stream = Pin::new(&mut self.stream);
        if self.taken == 0 {
            self.taken = ready!(stream.as_mut().poll_write_vectored(context, slices))?;
        }
        ready!(stream.poll_flush(context))?;
        Poll::Ready(Ok(std::mem::take(&mut self.taken)))
    }
}
