//! What an origin's response says about the fate of a write.

use std::io;

use bytes::Bytes;
use hyper::Response;

use crate::{error::OriginError, write::WriteError, xml};

/// The number of characters of an origin's message that are kept. S3 needs about 400 to name a policy.
const MAX_MESSAGE_CHARS: usize = 512;

/// An error from an upload. A text is the origin's status, code and message, on one line.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    /// The body failed.
    #[error(transparent)]
    Body(#[from] io::Error),
    /// A condition on the object, or on the source of a copy, does not hold.
    #[error("the object has changed at the origin")]
    Conflict,
    /// Another write of the key was in progress. S3 then wants a multipart upload to start again.
    #[error("the origin reports a concurrent write: {0}")]
    Contended(String),
    /// The multipart upload or one of its parts is gone. Start again.
    #[error("the origin no longer has the upload: {0}")]
    NoUpload(String),
    /// The origin does not accept this particular request.
    #[error("the origin rejects the write: {0}")]
    Rejected(String),
    /// The credentials are invalid, or lack a right. That may concern one key or all.
    #[error("the origin denied access: {0}")]
    Denied(String),
    /// The origin asks for fewer requests.
    #[error("the origin is limiting requests: {0}")]
    Throttled(String),
    /// The request had no effect, and may succeed if it is repeated.
    #[error(transparent)]
    Refused(OriginError),
    /// The origin itself has ended the request with an error. It may have taken effect before that.
    #[error("the origin is unavailable: {0}")]
    Failed(String),
    /// The request may have taken effect, or may still do so.
    #[error(transparent)]
    InDoubt(OriginError),
}

impl UploadError {
    /// Returns whether the origin may have changed in spite of the error.
    pub fn may_have_applied(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::InDoubt(_))
    }

    /// Returns whether the same request may succeed in a moment.
    pub fn is_transient(&self) -> bool {
        self.may_have_applied()
            || matches!(
                self,
                Self::Contended(_) | Self::Throttled(_) | Self::Refused(_)
            )
    }
}

/// Returns whether a forwarded request with this `result` may take effect later.
pub fn may_still_arrive<E>(result: &Result<Response<Bytes>, WriteError<E>>) -> bool {
    let text = |body: Bytes| String::from_utf8_lossy(&body).into_owned();
    match result {
        Ok(response) => matches!(
            check(response.clone().map(text)),
            Err(UploadError::InDoubt(_))
        ),
        Err(error) => matches!(error, WriteError::Origin(_)),
    }
}

/// Returns `response` unless it reports an error, which a completion or copy can do with any status.
pub(crate) fn check(response: Response<String>) -> Result<Response<String>, UploadError> {
    let status = response.status();
    let mut code = xml::text(response.body(), "Code").unwrap_or_default();
    code.retain(|letter| letter.is_ascii_alphanumeric());
    code.truncate(64);
    let mut text = format!("{status} {code}").trim_end().to_owned();
    let message = xml::text(response.body(), "Message").unwrap_or_default();
    if !message.is_empty() {
        // The text goes to logs and terminals.
        let printable = |letter: char| if letter.is_control() { ' ' } else { letter };
        text.push_str(": ");
        text.extend(message.chars().take(MAX_MESSAGE_CHARS).map(printable));
    }
    Err(match (status.as_u16(), &code[..]) {
        (200..300, "") => return Ok(response),
        (_, "NoSuchUpload" | "InvalidPart") => UploadError::NoUpload(text),
        (412, _) | (_, "NoSuchKey" | "PreconditionFailed") => UploadError::Conflict,
        (_, "ConditionalRequestConflict") => UploadError::Contended(text),
        (429, _) | (_, "SlowDown") => UploadError::Throttled(text),
        (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => UploadError::Denied(text),
        // The last three mean that the bytes were damaged on their way.
        (300..400 | 404 | 408, _)
        | (_, "RequestTimeout" | "OperationAborted" | "BadDigest" | "IncompleteBody")
        | (_, "XAmzContentChecksumMismatch") => {
            UploadError::Refused(OriginError::Unavailable(text))
        }
        (400..=499 | 501, _) => UploadError::Rejected(text),
        // A load balancer has given up, and the server behind it may still be working.
        (502 | 504, _) | (_, "") => UploadError::InDoubt(OriginError::Unavailable(text)),
        _ => UploadError::Failed(text),
    })
}

impl<E: std::error::Error + Send + Sync + 'static> From<WriteError<E>> for UploadError {
    fn from(error: WriteError<E>) -> Self {
        match error {
            WriteError::Body(error) => {
                let error: Box<dyn std::error::Error + Send + Sync> = error.into();
                Self::Body(
                    error
                        .downcast()
                        .map_or_else(io::Error::other, |error| *error),
                )
            }
            WriteError::IncompleteBody => Self::Body(io::ErrorKind::UnexpectedEof.into()),
            WriteError::ConditionFailed | WriteError::Origin(OriginError::NotFound) => {
                Self::Conflict
            }
            WriteError::InvalidKey | WriteError::Unsupported => Self::Rejected(error.to_string()),
            WriteError::Origin(OriginError::Denied(status))
            | WriteError::Refused(OriginError::Denied(status)) => Self::Denied(status.to_string()),
            WriteError::Refused(error) => Self::Refused(error),
            WriteError::Origin(error) => Self::InDoubt(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(status: u16, code: &str, message: &str) -> UploadError {
        let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
        check(Response::builder().status(status).body(body).unwrap()).unwrap_err()
    }

    #[test]
    fn only_a_definite_refusal_rules_out_an_effect() {
        for (status, code, variant) in [
            (200, "InternalError", "Failed"),
            (500, "InternalError", "Failed"),
            (500, "", "InDoubt"),
            (504, "GatewayTimeout", "InDoubt"),
            (503, "SlowDown", "Throttled"),
            (400, "ExpiredToken", "Denied"),
            (403, "AccessDenied", "Denied"),
            (404, "NoSuchBucket", "Refused"),
            (400, "IncompleteBody", "Refused"),
            (400, "BadDigest", "Refused"),
            (404, "NoSuchKey", "Conflict"),
            (409, "ConditionalRequestConflict", "Contended"),
            (400, "KeyTooLongError", "Rejected"),
        ] {
            let found = format!("{:?}", error(status, code, ""));
            assert!(found.starts_with(variant), "{status} {code}: {found}");
        }
    }

    #[test]
    fn message_is_one_short_line() {
        let message = format!("no\n\u{1b}[2J &amp; {}", "é".repeat(9_000));
        let text = error(403, "AccessDenied", &message).to_string();
        assert!(
            text.contains("403 Forbidden AccessDenied: no  [2J & é"),
            "{text}"
        );
        assert!(text.chars().count() < 600);
    }
}
