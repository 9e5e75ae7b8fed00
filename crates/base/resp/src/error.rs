//! Errors for invalid requests.

/// An error for an invalid request. The stream cannot be resynchronized after it.
///
/// The messages match those of Redis, because clients and users search for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ProtocolError {
    #[error("invalid multibulk length")]
    InvalidCount,
    #[error("too big mbulk count string")]
    CountTooLong,
    #[error("unauthenticated multibulk length")]
    UnauthenticatedCount,
    #[error("unauthenticated bulk length")]
    UnauthenticatedLength,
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
    /// Redis does not check these two bytes, and parses whatever follows as a request.
    #[error("expected CRLF")]
    NoLineEnd,
}
