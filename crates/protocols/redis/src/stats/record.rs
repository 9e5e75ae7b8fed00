//! What is reported of a command that was answered.

use std::time::Duration;

/// A command that was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandRecord {
    /// Its name, or `unknown`.
    pub(crate) name: &'static str,
    pub(crate) result: CommandResult,
    /// Whether it found a value, if it was to read one.
    pub(crate) hit: Option<bool>,
    /// Bytes of values that went in and out with it.
    pub(crate) bytes: u64,
    /// How long that took.
    pub(crate) elapsed: Duration,
}

/// How a command was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandResult {
    Ok,
    Error,
    /// With an error, and without being run.
    Rejected,
}
