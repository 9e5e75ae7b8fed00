//! The reasons why a call fails. The kubelet shows their text as an event of the pod.

use std::{error::Error as _, io};

use infinicache_client::{Error, ErrorKind};
use infinicache_daemon::chain;
use tonic::{Code, Status};

/// The limit on a message's characters. An event has at most 1 KiB, and the kubelet adds its own text.
const MAX_MESSAGE_CHARS: usize = 700;

/// The codes after which the kubelet keeps the volume's directory, and will unpublish the volume. Others are final: it
/// deletes that directory, unless something is mounted there.
pub(crate) const UNCERTAIN: [Code; 3] = [Code::Aborted, Code::ResourceExhausted, Code::Unavailable];

/// The error of a call.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The volume or its Secret must be corrected.
    #[error("{0}")]
    Invalid(String),
    /// The pod may not use the cache, or the cache has refused its credentials.
    #[error("{0}")]
    Denied(String),
    /// The source or the pod does not exist.
    #[error("{0}")]
    Missing(String),
    /// The files do not fit on the host.
    #[error("no room on this host: {0}")]
    NoRoom(String),
    /// The cache or the Kubernetes API does not respond.
    #[error("{0}")]
    Unreachable(String),
    /// The source has changed during the fill.
    #[error("{0}")]
    Changed(String),
    /// The work continues, and a later call will get its result.
    #[error("{0}")]
    Pending(String),
    /// The target has a volume with other attributes.
    #[error("another source is mounted at this path")]
    Conflict,
    /// A system call has failed.
    #[error("{0}")]
    Host(String),
}

impl Failure {
    /// The values of [`Self::reason`].
    pub(crate) const REASONS: [&str; 8] = [
        "invalid",
        "denied",
        "missing",
        "no_room",
        "unreachable",
        "changed",
        "pending",
        "host",
    ];

    /// Returns the label for metrics and logs.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Invalid(_) | Self::Conflict => "invalid",
            Self::Denied(_) => "denied",
            Self::Missing(_) => "missing",
            Self::NoRoom(_) => "no_room",
            Self::Unreachable(_) => "unreachable",
            Self::Changed(_) => "changed",
            Self::Pending(_) => "pending",
            Self::Host(_) => "host",
        }
    }

    /// Returns the conversion of an error that has prevented `action`.
    pub(crate) fn cannot(action: &str) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::of_io(error.kind(), format!("cannot {action}: {error}"))
    }

    fn of_io(kind: io::ErrorKind, text: String) -> Self {
        match kind {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoRoom(text),
            _ => Self::Host(text),
        }
    }

    /// Converts an error of the library about `source`.
    pub(crate) fn of_source(source: &str, error: &Error) -> Self {
        let text = format!("cannot read {source:?}: {}", chain(error));
        match error.kind() {
            ErrorKind::InvalidInput => Self::Invalid(text),
            ErrorKind::Unauthorized => Self::Denied(format!("{text}; check the volume's Secret")),
            ErrorKind::NotFound | ErrorKind::Lost => Self::Missing(format!(
                "{text}; source names a directory, and include selects its files"
            )),
            ErrorKind::PreconditionFailed => Self::Changed(text),
            ErrorKind::Io => {
                let cause = error.source().and_then(|it| it.downcast_ref());
                Self::of_io(cause.map_or(io::ErrorKind::Other, io::Error::kind), text)
            }
            _ => Self::Unreachable(format!("the cache or its origin has failed: {text}")),
        }
    }
}

/// Returns `text` as one line of limited length, because servers and tenants choose parts of it.
pub(crate) fn one_line(text: &str) -> String {
    let start = String::from_iter(text.chars().take(MAX_MESSAGE_CHARS));
    start.replace(char::is_control, " ")
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        // After a final code, no work may continue.
        let code = match failure {
            Failure::Invalid(_) => Code::InvalidArgument,
            Failure::Denied(_) => Code::PermissionDenied,
            Failure::Missing(_) => Code::NotFound,
            Failure::NoRoom(_) => Code::ResourceExhausted,
            Failure::Unreachable(_) | Failure::Changed(_) => Code::Unavailable,
            Failure::Pending(_) => Code::Aborted,
            Failure::Conflict => Code::AlreadyExists,
            Failure::Host(_) => Code::Internal,
        };
        Self::new(code, one_line(&failure.to_string()))
    }
}
