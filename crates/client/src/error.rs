//! The client's error type.

use std::{borrow::Cow, error, fmt, io, time::Duration};

use http::{HeaderMap, StatusCode};
use infinicache_engine::{Error as EngineError, Refusal};
use infinicache_hub as hub;
use infinicache_web::rate_limit::requested_wait;

/// An error from a cache operation.
///
/// Use [`Error::kind`] to decide how to handle it. The message describes the cause. An underlying
/// I/O error, from a connection or from the reader or stream passed to a put, is available as its
/// [`source`](error::Error::source).
// The derived `PartialEq` lets constants such as `Error::Miss` be patterns.
#[derive(PartialEq)]
pub struct Error {
    kind: ErrorKind,
    text: Message,
    source: Option<Cause>,
    /// The seconds until the end of the hub's rate limit, if that has refused the request.
    rate_limit: Option<u32>,
}

/// The text of an error. A `Cow` cannot be part of a pattern.
#[derive(PartialEq)]
enum Message {
    Constant(&'static str),
    Formatted(String),
}

impl Message {
    fn as_str(&self) -> &str {
        match self {
            Self::Constant(text) => text,
            Self::Formatted(text) => text,
        }
    }
}

/// The source of an error. Two are equal if they have the same kind.
struct Cause(io::Error);

impl PartialEq for Cause {
    fn eq(&self, other: &Self) -> bool {
        self.0.kind() == other.0.kind()
    }
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The key does not exist: it was never stored, or it was deleted, expired or evicted. Fetch
    /// the value from its origin.
    NotFound,
    /// The key exists, but too many chunks are missing to read its value. Handle it like
    /// `NotFound`.
    Lost,
    /// A condition, such as one in [`PutOptions`](crate::PutOptions), was not met. Nothing was changed.
    PreconditionFailed,
    /// Other writers kept replacing the value before it could be read.
    Contended,
    /// The cache has no space for the value even after eviction, or the client could not allocate a
    /// buffer for it.
    NoRoom,
    /// The proxy, or too many nodes, cannot be reached right now. Nothing was changed.
    Unreachable,
    /// The operation made no progress within the deadline. Nothing was changed.
    TimedOut,
    /// A change was not acknowledged. It may or may not have taken effect.
    OutcomeUnknown,
    /// The password or access key is wrong or missing, or the user lacks permission for the operation.
    Unauthorized,
    /// An address, key, value or option is invalid. Retrying will not help.
    InvalidInput,
    /// The reader or stream passed to a put failed, or a local file did. Its error is the source of this one.
    Io,
    /// The server is not an infinicache proxy, or runs an incompatible version.
    Protocol,
}

impl Error {
    /// The only error of the kind [`ErrorKind::NotFound`].
    pub(crate) const NOT_FOUND: Self = Self::constant(ErrorKind::NotFound, "no such key");

    pub(crate) const WRITE_ABORTED: Self = Self::constant(ErrorKind::Unreachable, "write aborted");

    /// Returns the category of this error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns whether this is a cache miss, so that the value must be fetched from elsewhere.
    ///
    /// True for [`ErrorKind::NotFound`] and [`ErrorKind::Lost`].
    pub fn is_miss(&self) -> bool {
        matches!(self.kind, ErrorKind::NotFound | ErrorKind::Lost)
    }

    /// Returns whether retrying the operation after a short delay may succeed.
    ///
    /// After [`ErrorKind::OutcomeUnknown`], the first attempt may have succeeded too. A plain put
    /// or delete can simply be repeated, but a conditional put may then fail its condition.
    pub fn is_retryable(&self) -> bool {
        match self.kind {
            ErrorKind::Contended
            | ErrorKind::Unreachable
            | ErrorKind::TimedOut
            | ErrorKind::OutcomeUnknown => true,
            ErrorKind::NotFound
            | ErrorKind::Lost
            | ErrorKind::PreconditionFailed
            | ErrorKind::NoRoom
            | ErrorKind::Unauthorized
            | ErrorKind::InvalidInput
            | ErrorKind::Io
            | ErrorKind::Protocol => false,
        }
    }

    pub(crate) fn new(kind: ErrorKind, text: impl Into<Cow<'static, str>>) -> Self {
        let text = match text.into() {
            Cow::Borrowed(text) => Message::Constant(text),
            Cow::Owned(text) => Message::Formatted(text),
        };
        Self {
            kind,
            text,
            source: None,
            rate_limit: None,
        }
    }

    pub(crate) fn with_source(kind: ErrorKind, text: String, source: io::Error) -> Self {
        Self {
            source: Some(Cause(source)),
            ..Self::new(kind, text)
        }
    }

    /// Puts `context` before the message.
    pub(crate) fn context(self, context: fmt::Arguments<'_>) -> Self {
        let text = Message::Formatted(format!("{context}: {self}"));
        Self { text, ..self }
    }

    pub(crate) fn with_kind(self, kind: ErrorKind) -> Self {
        Self { kind, ..self }
    }

    /// Returns the error for a hub's or a mirror's response that is no success.
    pub(crate) fn from_hub(server: &str, status: StatusCode, headers: &HeaderMap) -> Self {
        Self::from_refusal(server, &hub::Refusal::of(status, headers))
            .with_rate_limit(status, headers)
    }

    pub(crate) fn from_refusal(server: &str, refusal: &hub::Refusal) -> Self {
        let (kind, advice) = match refusal.status.as_u16() {
            // A hub says the same of a repository that does not exist.
            401 | 403 => (
                ErrorKind::Unauthorized,
                "; access denied: check the name and the mirror's rules; a gated or private model requires your own HF_TOKEN or a current `hf auth login`",
            ),
            404 => (ErrorKind::NotFound, ""),
            429 | 500.. => (ErrorKind::Unreachable, ""),
            _ => (ErrorKind::Protocol, ""),
        };
        Self::new(kind, format!("{server} replied {refusal}{advice}"))
    }

    /// Adds the wait that a response asks for. A gateway reports its hub's limit with a 503, which S3 clients retry.
    pub(crate) fn with_rate_limit(self, status: StatusCode, headers: &HeaderMap) -> Self {
        let is_limit = status == StatusCode::TOO_MANY_REQUESTS || headers.contains_key("ratelimit");
        let wait = requested_wait(status, headers).filter(|_| is_limit);
        let rate_limit = wait.map(|wait| wait.as_secs_f64().ceil() as u32);
        Self { rate_limit, ..self }
    }

    pub(crate) fn rate_limit(&self) -> Option<Duration> {
        self.rate_limit
            .map(|seconds| Duration::from_secs(seconds.into()))
    }

    const fn constant(kind: ErrorKind, text: &'static str) -> Self {
        Self {
            kind,
            text: Message::Constant(text),
            source: None,
            rate_limit: None,
        }
    }

    /// Converts the error of an operation that changed nothing.
    pub(crate) fn from_engine(error: EngineError) -> Self {
        let (kind, text) = (kind(&error), error.to_string());
        let source = match error {
            EngineError::Miss => return Self::NOT_FOUND,
            EngineError::NoWrite => return Self::WRITE_ABORTED,
            EngineError::Io(source) | EngineError::Connection { source, .. } => Some(Cause(source)),
            _ => None,
        };
        Self {
            source,
            ..Self::new(kind, text)
        }
    }

    /// Converts the error of a mutating request, which the proxy may have received.
    pub(crate) fn from_mutation(error: EngineError) -> Self {
        match error {
            EngineError::TimedOut(_) | EngineError::Connection { is_sent: true, .. } => {
                Self::from_engine(error).in_doubt()
            }
            _ => Self::from_engine(error),
        }
    }

    /// Converts the error of a commit. A commit may take several attempts, and a newer leader may
    /// recover the value from an incomplete one, so even `Unreachable` leaves the outcome unknown.
    pub(crate) fn from_commit(error: EngineError) -> Self {
        match error {
            EngineError::Unreachable(_) | EngineError::Connection { .. } => {
                Self::from_engine(error).in_doubt()
            }
            _ => Self::from_mutation(error),
        }
    }

    /// Returns the error for a response that no gateway sends.
    pub(crate) fn invalid_response(reason: &str) -> Self {
        Self::new(
            ErrorKind::Protocol,
            format!("invalid S3 response: {reason}"),
        )
    }

    pub(crate) fn in_doubt(self) -> Self {
        let text = Message::Formatted(format!("the outcome is unknown: {self}"));
        let kind = ErrorKind::OutcomeUnknown;
        Self { kind, text, ..self }
    }
}

fn kind(error: &EngineError) -> ErrorKind {
    match error {
        EngineError::Miss => ErrorKind::NotFound,
        EngineError::Lost { .. } => ErrorKind::Lost,
        EngineError::OutOfMemory(_) => ErrorKind::NoRoom,
        EngineError::NoWrite | EngineError::Unreachable(_) | EngineError::Connection { .. } => {
            ErrorKind::Unreachable
        }
        EngineError::TimedOut(_) => ErrorKind::TimedOut,
        EngineError::Refused(Refusal::Unauthorized(_)) => ErrorKind::Unauthorized,
        EngineError::Refused(_) => ErrorKind::InvalidInput,
        EngineError::Io(_) => ErrorKind::Io,
        EngineError::Protocol(_) => ErrorKind::Protocol,
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut error = f.debug_struct("Error");
        error
            .field("kind", &self.kind)
            .field("text", &self.text.as_str());
        if let Some(Cause(source)) = &self.source {
            error.field("source", source);
        }
        error.finish()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text.as_str())
    }
}

impl error::Error for Error {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        self.source.as_ref().map(|Cause(source)| source as _)
    }
}

/// Converts to an I/O error with the closest matching [`io::ErrorKind`].
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match error.kind {
            ErrorKind::NotFound | ErrorKind::Lost => io::ErrorKind::NotFound,
            ErrorKind::NoRoom => io::ErrorKind::StorageFull,
            ErrorKind::Unreachable => io::ErrorKind::NotConnected,
            ErrorKind::TimedOut => io::ErrorKind::TimedOut,
            ErrorKind::Unauthorized => io::ErrorKind::PermissionDenied,
            ErrorKind::InvalidInput => io::ErrorKind::InvalidInput,
            ErrorKind::Protocol => io::ErrorKind::InvalidData,
            ErrorKind::PreconditionFailed
            | ErrorKind::Contended
            | ErrorKind::OutcomeUnknown
            | ErrorKind::Io => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    fn broken(is_sent: bool) -> EngineError {
        EngineError::Connection {
            address: "cache:6378".into(),
            source: io::ErrorKind::ConnectionReset.into(),
            is_sent,
        }
    }

    #[test]
    fn outcome_is_unknown_only_if_request_was_sent() {
        assert_eq!(
            Error::from_engine(broken(true)).kind(),
            ErrorKind::Unreachable
        );
        let unsent = Error::from_mutation(broken(false));
        assert_eq!(unsent.kind(), ErrorKind::Unreachable);
        for error in [broken(true), EngineError::TimedOut("no answer".into())] {
            let error = Error::from_mutation(error);
            assert_eq!(error.kind(), ErrorKind::OutcomeUnknown);
            assert!(error.is_retryable());
        }
    }

    #[test]
    fn io_error_is_the_source() {
        let error = Error::from_engine(broken(false));
        assert_eq!(error.to_string(), "unreachable: cache:6378");
        let source = error.source().and_then(|it| it.downcast_ref::<io::Error>());
        assert_eq!(source.unwrap().kind(), io::ErrorKind::ConnectionReset);
    }

    #[test]
    fn auth_errors_map_to_unauthorized() {
        let kind = |refusal| Error::from_engine(EngineError::Refused(refusal)).kind();
        assert_eq!(
            kind(Refusal::Unauthorized("NOAUTH log in".into())),
            ErrorKind::Unauthorized
        );
        assert_eq!(kind(Refusal::UnknownOption), ErrorKind::InvalidInput);
    }
}
