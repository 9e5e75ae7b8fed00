//! The reasons why a mirror has nothing to send.

use http::StatusCode;
use infinicache_origin::OriginError;

/// A failure to get an answer or a file. Its message is safe to log and to show to clients.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MirrorError {
    #[error(transparent)]
    Upstream(#[from] OriginError),
    #[error("the origin does not respond")]
    TimedOut,
    #[error("the origin's content does not match its digest")]
    Mismatch,
    #[error("the mirror has too many requests in progress")]
    Overloaded,
}

impl MirrorError {
    /// Creates the error for a response that cannot be used.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        OriginError::InvalidResponse(message.into()).into()
    }

    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Upstream(OriginError::NotFound) => StatusCode::NOT_FOUND,
            Self::Upstream(OriginError::Denied(status)) => *status,
            Self::Upstream(OriginError::Throttled) | Self::Overloaded => {
                StatusCode::TOO_MANY_REQUESTS
            }
            Self::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            Self::Upstream(_) | Self::Mismatch => StatusCode::BAD_GATEWAY,
        }
    }
}
