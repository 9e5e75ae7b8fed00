//! The record of a completed command, from which metrics and statistics are computed.

use std::time::Duration;

/// The outcome of one completed command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandRecord {
    /// The command's name, or `unknown`.
    pub(crate) name: &'static str,
    pub(crate) result: CommandResult,
    /// For a read, true on a hit and false on a miss. `None` for other commands.
    pub(crate) hit: Option<bool>,
    /// Bytes of values received and sent.
    pub(crate) bytes: u64,
    /// The duration of the command.
    pub(crate) elapsed: Duration,
}

/// The kind of reply that a command got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandResult {
    Ok,
    Error,
    /// The command got an error reply without being executed.
    Rejected,
}
