//! Handshake helpers used by both ends of a direct link.

use std::{io, time::Duration};

use infinicache_host::random;
use infinicache_socket::link::LinkStream;
use infinicache_wire::{
    Decoder, Frame, FrameError, Outbox,
    direct::{DirectRefused, MAX_DOCUMENT, Nonce},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Timeout for a handshake, on either side.
pub(crate) const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(3);

/// An error from establishing a direct link.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("connection failed")]
    Io(#[from] io::Error),
    #[error("peer sent an invalid frame")]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Refused(#[from] DirectRefused),
    #[error("the pool requires encrypted links, but the peer did not encrypt; upgrade it")]
    Unencrypted,
    #[error("too many clients")]
    TooMany,
    #[error("timed out waiting for the peer")]
    TimedOut,
    #[error("failed to generate a random nonce")]
    Random(#[from] random::Error),
}

/// Returns a new random nonce.
pub(crate) fn nonce() -> Result<Nonce, random::Error> {
    Ok([random::u64()?, random::u64()?])
}

/// Reads one handshake frame. Rejects an oversized frame before allocating memory for it.
pub(crate) async fn read(
    stream: &mut LinkStream,
    decoder: &mut Decoder,
) -> Result<Frame, HandshakeError> {
    loop {
        if let Some(frame) = decoder.decode()? {
            return Ok(frame);
        }
        if let Some(header) = decoder.pending_header()
            && header.length as usize > MAX_DOCUMENT
        {
            return Err(FrameError::Malformed(header.kind).into());
        }
        if stream.reader.read_buf(&mut decoder.buffer()).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }
}

pub(crate) async fn write(stream: &mut LinkStream, frame: Frame) -> io::Result<()> {
    let mut outbox = Outbox::new();
    outbox.push(frame);
    stream.writer.write_all_buf(&mut outbox).await
}
