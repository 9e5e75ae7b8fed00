//! Why bytes are no request.

/// Bytes that are not a request. The stream cannot be resynchronised.
///
/// The texts are those of Redis, which clients and people search for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum ProtocolError {
    #[error("invalid multibulk length")]
    InvalidCount,
    #[error("too big mbulk count string")]
    CountTooLong,
    #[error("unauthenticated multibulk length")]
    UnknownPeerCount,
    #[error("unauthenticated bulk length")]
    UnknownPeerLength,
    #[error("invalid bulk length")]
    InvalidLength,
    #[error("too big bulk count string")]
    LengthTooLong,
    #[error("expected '$', got '{0}'")]
    NotABulkString(char),
    #[error("too big inline request")]
    InlineTooLong,
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    /// Redis does not look at these two bytes, and takes whatever follows for a request.
    #[error("expected CRLF")]
    NoLineEnd,
}
