//! What went wrong, and what can be done about it.

use std::{borrow::Cow, error, fmt, io};

use infinicache_engine::Error as EngineError;

/// Why an operation did not succeed.
///
/// [`Error::kind`] says what can be done about it, and its text why it happened. What the system or
/// the value's source had to say is its [`source`](error::Error::source).
// The derived `PartialEq` lets constants such as `Error::Miss` be patterns.
#[derive(PartialEq)]
pub struct Error {
    kind: ErrorKind,
    text: Message,
    source: Option<Cause>,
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

/// What can be done about an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The key has no value: it was never stored, deleted, expired or evicted. Fetch the value from
    /// where it comes from.
    NotFound,
    /// The key has a value of which too many chunks are gone. Do as after `NotFound`.
    Lost,
    /// What [`PutOptions`](crate::PutOptions) ask of the key did not hold. Nothing has changed.
    PreconditionFailed,
    /// Others replaced the value again and again before it could be read.
    Contended,
    /// There is no room for the value, and eviction could not make any.
    NoRoom,
    /// The cache, or too many of its nodes, cannot be reached just now. Nothing has changed.
    Unreachable,
    /// Nothing happened for the length of the deadline. Nothing has changed.
    TimedOut,
    /// The answer to a change did not come: it was made or not.
    OutcomeUnknown,
    /// The password is wrong or missing, or the user may not do this.
    Unauthorized,
    /// The cache does not take this address, key, value or option, and will not later.
    InvalidInput,
    /// The reader or stream that a value came from has failed: its error is the source of this one.
    Io,
    /// The server is no proxy of infinicache, or one of another version.
    Protocol,
}

impl Error {
    /// The only error of the kind [`ErrorKind::NotFound`].
    pub(crate) const NOT_FOUND: Self = Self::constant(ErrorKind::NotFound, "no such key");

    pub(crate) const WRITE_GIVEN_UP: Self =
        Self::constant(ErrorKind::Unreachable, "write given up");

    /// What can be done about it.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Whether there is nothing to be read: the value has to come from elsewhere.
    ///
    /// So it is of [`ErrorKind::NotFound`] and of [`ErrorKind::Lost`].
    pub fn is_miss(&self) -> bool {
        matches!(self.kind, ErrorKind::NotFound | ErrorKind::Lost)
    }

    /// Whether the same operation may succeed when it is tried again, after a moment.
    ///
    /// After [`ErrorKind::OutcomeUnknown`] the first attempt may have succeeded too. That does not
    /// matter to a plain put or delete; one with a condition may find that it no longer holds.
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
        let source = None;
        Self { kind, text, source }
    }

    const fn constant(kind: ErrorKind, text: &'static str) -> Self {
        Self {
            kind,
            text: Message::Constant(text),
            source: None,
        }
    }

    /// Of an operation that has changed nothing.
    pub(crate) fn of(error: EngineError) -> Self {
        let (kind, text) = (kind(&error), error.to_string());
        let source = match error {
            EngineError::Miss => return Self::NOT_FOUND,
            EngineError::NoWrite => return Self::WRITE_GIVEN_UP,
            EngineError::Io(source) | EngineError::Connection { source, .. } => Some(Cause(source)),
            _ => None,
        };
        Self {
            source,
            ..Self::new(kind, text)
        }
    }

    /// Of a request to change something, which may have been received.
    pub(crate) fn of_change(error: EngineError) -> Self {
        match error {
            EngineError::TimedOut(_) | EngineError::Connection { is_sent: true, .. } => {
                Self::of(error).in_doubt()
            }
            _ => Self::of(error),
        }
    }

    /// Of a commit, of which there may have been several attempts: if one was incomplete, a later
    /// run of the proxy may find the value whole.
    pub(crate) fn of_commit(error: EngineError) -> Self {
        match error {
            EngineError::Unreachable(_) | EngineError::Connection { .. } => {
                Self::of(error).in_doubt()
            }
            _ => Self::of_change(error),
        }
    }

    fn in_doubt(self) -> Self {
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
        EngineError::Refused(text) => {
            let word = text.split(' ').next().unwrap_or_default();
            match word {
                "NOAUTH" | "WRONGPASS" | "NOPERM" => ErrorKind::Unauthorized,
                _ => ErrorKind::InvalidInput,
            }
        }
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

/// For readers and writers: the kind says the same, as far as [`io::ErrorKind`] can.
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
    fn a_change_is_in_doubt_only_if_it_may_have_been_received() {
        assert_eq!(Error::of(broken(true)).kind(), ErrorKind::Unreachable);
        let unsent = Error::of_change(broken(false));
        assert_eq!(unsent.kind(), ErrorKind::Unreachable);
        for error in [broken(true), EngineError::TimedOut("no answer".into())] {
            let error = Error::of_change(error);
            assert_eq!(error.kind(), ErrorKind::OutcomeUnknown);
            assert!(error.is_retryable());
        }
    }

    #[test]
    fn what_the_system_said_is_the_source() {
        let error = Error::of(broken(false));
        assert_eq!(error.to_string(), "unreachable: cache:6378");
        let source = error.source().and_then(|it| it.downcast_ref::<io::Error>());
        assert_eq!(source.unwrap().kind(), io::ErrorKind::ConnectionReset);
    }

    #[test]
    fn a_refusal_says_whether_a_login_helps() {
        let refused = |text: &str| Error::of(EngineError::Refused(text.into())).kind();
        assert_eq!(refused("NOAUTH log in"), ErrorKind::Unauthorized);
        assert_eq!(refused("NOPERM not yours"), ErrorKind::Unauthorized);
        assert_eq!(refused("syntax error"), ErrorKind::InvalidInput);
    }
}
