//! Connection errors.

use std::{io, time::Duration};

use infinicache_resp::ProtocolError;

/// An error that ends a connection before the peer closes it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The peer sent invalid RESP.
    #[error("protocol error: {0}")]
    Protocol(#[from] ProtocolError),
    /// The peer neither sent nor received data for too long during a request or reply.
    #[error("no progress for {0:?}")]
    Stalled(Duration),
    /// The peer sent no command within the idle timeout.
    #[error("idle for {0:?}")]
    Idle(Duration),
    /// A reply's length was sent, but its bytes could not all be produced. Closing the connection
    /// is the only way to signal this.
    #[error("reply aborted after it was partly sent")]
    ReplyAborted,
    /// The socket failed, or was closed in the middle of a request.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// Returns a label for why the server dropped the connection, or `None` for other errors, such
    /// as a disconnect or invalid input.
    pub fn reason(&self) -> Option<&'static str> {
        match self {
            Self::Stalled(_) => Some("stalled"),
            Self::Idle(_) => Some("idle"),
            // TCP keepalive or the user timeout found the peer dead.
            Self::Io(error) if error.kind() == io::ErrorKind::TimedOut => Some("vanished"),
            Self::Io(error) if error.kind() == io::ErrorKind::OutOfMemory => Some("no_memory"),
            _ => None,
        }
    }
}
