//! The engine's error type, with one variant for each way in which a caller can react.

use std::{borrow::Cow, convert::Infallible, io, net::SocketAddr};

use infinicache_wire::{compose::TOO_LARGE, front::REDIRECT};

// These messages are sent in Redis error replies and parsed by `infinicache-remote`, including
// older versions of it: keep the `timed out: ` prefix and the order of the numbers in `Lost`.
/// An error from a cache operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The key does not exist. Fetch the value from its source.
    #[error("no such key")]
    Miss,
    /// The value existed, but too many of its chunks are lost: a miss caused by the cache.
    #[error("value lost: {have} of its chunks reachable, {need} needed")]
    Lost {
        /// The number of available chunks.
        have: usize,
        /// The number of chunks required to read the value.
        need: usize,
    },
    /// The value does not fit, and eviction could not free enough space.
    #[error("out of memory: {0}")]
    OutOfMemory(String),
    /// The write was aborted before its commit, because it took too long or the leader changed.
    #[error("write aborted")]
    NoWrite,
    /// The proxy rejected the request. Retrying will not help.
    #[error("refused: {0}")]
    Refused(Refusal),
    /// The operation timed out. Retrying may help.
    #[error("timed out: {0}")]
    TimedOut(Cow<'static, str>),
    /// The pool, or too many of its nodes, cannot be reached. Retrying may help.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// A connection could not be established, or broke. Retrying may help.
    #[error("unreachable: {address}")]
    Connection {
        /// The peer's address.
        address: String,
        /// The underlying I/O error.
        source: io::Error,
        /// True if the peer may have received the request.
        is_sent: bool,
    },
    /// The value's source or destination failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The peer violated the protocol.
    #[error("protocol violation: {0}")]
    Protocol(String),
}

/// The reason why a request was refused. Its text is that of the error reply, which released processes compare.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The peer does not know the command. This has the text of its reply.
    #[error("{0}")]
    UnknownCommand(String),
    /// The peer does not know one of the options.
    #[error("syntax error")]
    UnknownOption,
    /// The value exceeds the maximum size.
    #[error("{TOO_LARGE}")]
    TooLarge,
    /// The peer is a follower, and this is the leader's address.
    #[error("{REDIRECT} {0}")]
    Redirect(SocketAddr),
    /// The credentials are missing or wrong, or do not allow the request. This has the whole reply.
    #[error("{0}")]
    Unauthorized(String),
    /// The peer speaks the Redis protocol, but is no cache.
    #[error("the server is a plain Redis, not infinicache")]
    PlainRedis,
    /// Any reason that only a person can act on.
    #[error("{0}")]
    Other(String),
}

impl Error {
    /// Replaces [`Self::NoWrite`] with an error that Redis clients retry, because they know nothing of writes that a front
    /// opens for them.
    #[must_use]
    pub fn for_front_upload(self) -> Self {
        match self {
            Self::NoWrite => {
                Self::Unreachable("the upload was interrupted; the key is unchanged".into())
            }
            error => error,
        }
    }

    /// Returns whether the peer does not know the request's command, or one of its options.
    pub fn is_unsupported(&self) -> bool {
        matches!(
            self,
            Self::Refused(Refusal::UnknownCommand(_) | Refusal::UnknownOption)
        )
    }
}

impl From<String> for Refusal {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

impl From<&str> for Refusal {
    fn from(reason: &str) -> Self {
        Self::Other(reason.into())
    }
}

impl From<Infallible> for Error {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}
