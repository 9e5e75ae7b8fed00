//! The engine's error type, with one variant for each way in which a caller can react.

use std::{borrow::Cow, convert::Infallible, io};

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
    Refused(String),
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

impl From<Infallible> for Error {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}
