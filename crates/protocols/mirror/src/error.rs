//! The reasons why a mirror has nothing to send, and the responses that report them.

use std::time::Duration;

use http::{StatusCode, header::RETRY_AFTER};
use infinicache_http::Response;
use infinicache_origin::OriginError;
use infinicache_web::rate_limit;

/// A failure to get a response or a file. Its message is safe to log and to show to clients.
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
    #[error("the mirror serves only the repositories in its setting allow")]
    NotAllowed,
    #[error("the origin refuses the credentials in credentials-file")]
    OwnCredentialsRefused,
    #[error("cannot accept the request's body")]
    Body(StatusCode),
}

impl MirrorError {
    /// Creates the error for a response that cannot be used.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        OriginError::InvalidResponse(message.into()).into()
    }

    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Upstream(OriginError::NotFound) => StatusCode::NOT_FOUND,
            Self::Upstream(OriginError::Denied(status)) | Self::Body(status) => *status,
            Self::Upstream(OriginError::Throttled(_)) | Self::Overloaded => {
                StatusCode::TOO_MANY_REQUESTS
            }
            Self::NotAllowed => StatusCode::FORBIDDEN,
            Self::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            Self::Upstream(_) | Self::Mismatch | Self::OwnCredentialsRefused => {
                StatusCode::BAD_GATEWAY
            }
        }
    }

    /// Returns whether the upstream is limiting requests.
    pub(crate) fn is_throttled(&self) -> bool {
        matches!(self, Self::Upstream(OriginError::Throttled(_)))
    }

    /// Returns [`Self::TimedOut`] if the upstream was unavailable for all of its `timeout`.
    pub(crate) fn after(self, elapsed: Duration, timeout: Duration) -> Self {
        match self {
            Self::Upstream(OriginError::Unavailable(_)) if elapsed >= timeout => Self::TimedOut,
            error => error,
        }
    }

    /// Returns the response that `build` makes of the status and message, with the time to wait if
    /// there is one. Some hub clients read only `RateLimit`, which names the `quota`.
    pub(crate) fn to_response(
        &self,
        quota: &'static str,
        build: impl FnOnce(StatusCode, &str) -> Response,
    ) -> Response {
        let mut response = build(self.status(), &self.to_string());
        let wait = match self {
            Self::Upstream(OriginError::Throttled(wait)) => *wait,
            Self::Overloaded => Duration::ZERO,
            _ => return response,
        };
        let seconds = (wait.as_millis().div_ceil(1000) as u64).max(1);
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
        response
            .headers_mut()
            .insert("ratelimit", rate_limit::exhausted(quota, seconds));
        response
    }
}
