//! The results of the doctor's checks.

use serde::{Deserialize, Serialize};

pub(super) const ORIGIN_ADVICE: &str =
    "check that the origin exists, and the cache's URL, endpoint and credentials for it";

pub(super) const PIN_ADVICE: &str =
    "`infinicache pin ls` shows each pin's error; remove its cause, or the pin";

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// The check passed.
    Good,
    /// The check could not be run.
    Unknown,
    /// The configuration works, but is suboptimal or untested.
    Doubtful,
    /// The check failed.
    Bad,
}

impl Level {
    /// Returns the name of the level, as in the JSON output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Unknown => "unknown",
            Self::Doubtful => "doubtful",
            Self::Bad => "bad",
        }
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The checked object: `kubernetes`, `secret infinicache`, `node infinicache-node-3`.
    pub subject: String,
    /// The severity.
    pub level: Level,
    /// A description of the result.
    pub found: String,
    /// The suggested fix, or an empty string.
    pub advice: String,
}

impl Finding {
    fn new(level: Level, subject: &str, found: String, advice: &str) -> Self {
        Self {
            subject: subject.to_owned(),
            level,
            found,
            advice: advice.to_owned(),
        }
    }

    /// Creates a finding for a check that passed.
    pub fn good(subject: &str, found: impl Into<String>) -> Self {
        Self::new(Level::Good, subject, found.into(), "")
    }

    /// Creates a finding for a check that could not be run.
    pub fn unknown(subject: &str, found: impl Into<String>, advice: &str) -> Self {
        Self::new(Level::Unknown, subject, found.into(), advice)
    }

    /// Creates a warning.
    pub fn doubtful(subject: &str, found: impl Into<String>, advice: &str) -> Self {
        Self::new(Level::Doubtful, subject, found.into(), advice)
    }

    /// Creates the finding for the origin of the pattern `keys`.
    pub(super) fn failing_origin(keys: &str, error: impl Into<String>) -> Self {
        Self::bad(&format!("origin of {keys}"), error, ORIGIN_ADVICE)
    }

    /// Creates a finding for a check that failed.
    pub fn bad(subject: &str, found: impl Into<String>, advice: &str) -> Self {
        Self::new(Level::Bad, subject, found.into(), advice)
    }
}

/// Returns `problems`, or else one good finding that says `found` about `subject`.
#[cfg(feature = "kubernetes")]
pub(super) fn or_good(mut problems: Vec<Finding>, subject: &str, found: &str) -> Vec<Finding> {
    if problems.is_empty() {
        problems.push(Finding::good(subject, found));
    }
    problems
}
