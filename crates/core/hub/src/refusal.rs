//! The reasons that a hub gives for an error. They are in headers, because the response to a `HEAD` has no body.

use std::fmt;

use http::{HeaderMap, StatusCode};

/// A value of `X-Error-Code`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCode {
    /// The repository's files require a token that has been given access.
    GatedRepo,
    /// The repository does not exist, or is private.
    RepoNotFound,
    /// The repository has no such branch, tag or commit.
    RevisionNotFound,
    /// The revision has no such file or directory. Unlike the others, this tells of the repository's content.
    EntryNotFound,
}

impl ErrorCode {
    /// The header that has it.
    pub const HEADER: &str = "x-error-code";

    /// Returns `None` if the header is absent or has another code.
    pub fn parse(header: Option<&str>) -> Option<Self> {
        match header? {
            "GatedRepo" => Some(Self::GatedRepo),
            "RepoNotFound" => Some(Self::RepoNotFound),
            "RevisionNotFound" => Some(Self::RevisionNotFound),
            "EntryNotFound" => Some(Self::EntryNotFound),
            _ => None,
        }
    }
}

/// A response that is no success. It displays as its status and message.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The status.
    pub status: StatusCode,
    /// The code, if the response has a known one.
    pub code: Option<ErrorCode>,
    /// The explanation for users, which has only printable ASCII characters and tabs.
    pub message: Option<String>,
}

impl Refusal {
    /// Reads the head of a response.
    pub fn of(status: StatusCode, headers: &HeaderMap) -> Self {
        let header = |name: &str| headers.get(name)?.to_str().ok();
        Self {
            status,
            code: ErrorCode::parse(header(ErrorCode::HEADER)),
            message: header("x-error-message").map(str::to_owned),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.message {
            Some(message) => write!(f, "{}: {message}", self.status),
            None => self.status.fmt(f),
        }
    }
}
