//! With which status the program ends, and what it says then.

use std::{
    error::Error,
    io::{self, Write},
    process::ExitCode,
};

use infinicache_bench::request::Failure as BenchFailure;
use infinicache_client::{Error as ClientError, ErrorKind};
use infinicache_engine::Error as ProxyError;
use tokio::task;

/// The exit status for a request that the cache refused.
pub const REFUSED: u8 = 5;

/// The statuses, for `--help`.
const STATUSES: &str = "\
Exit status:
  0    done
  1    any other failure
  2    wrong usage
  3    no such key, or a condition that did not hold
  4    the value is lost: too few of its chunks are left
  5    refused: no room, too large, not authorized, or not infinicache
  6    timed out or unreachable; trying again may help
  130  interrupted";

/// What `--help` shows below the options.
pub fn help(examples: &str) -> String {
    format!("Examples:\n{examples}\n\n{STATUSES}")
}

/// An outcome other than success that has its own exit status.
#[derive(Debug, thiserror::Error)]
pub enum Ending {
    /// There was nothing to do it to.
    #[error("no such key")]
    NoSuchKey,
    /// There is no such key, and the arguments suggest that a directory was meant.
    #[error("no such key; to download a directory, add --recursive")]
    NotRecursive,
    /// The key has a value, and should have none.
    #[error("the key has a value already")]
    Present,
    /// The key has no value, and should have one.
    #[error("the key has no value")]
    Absent,
    /// The reader of the output wants no more.
    #[error("the output was closed")]
    OutputClosed,
    /// A signal asked to stop.
    #[error("stopped by signal {0}")]
    Signal(u8),
    /// The arguments are wrong, as was said already.
    #[error("wrong usage")]
    Usage,
    /// The arguments are invalid in a way that the parser cannot check.
    #[error("{0}")]
    Invalid(String),
    /// Another cache has started on the backing store at this location.
    #[error(
        "another cache has started on the store {0}, so this one has stopped: give each cache its \
         own --store"
    )]
    StoreTaken(String),
    /// Some files of a directory were not transferred.
    #[error("{summary}")]
    Incomplete {
        /// How many, for the user.
        summary: String,
        /// The exit status.
        status: u8,
    },
}

impl Ending {
    fn status(&self) -> u8 {
        match self {
            Self::NoSuchKey | Self::NotRecursive | Self::Present | Self::Absent => 3,
            // As a shell tells of those whom a signal ended: 13 is SIGPIPE.
            Self::OutputClosed => 128 + 13,
            Self::Signal(number) => 128 + number,
            Self::Usage | Self::Invalid(_) => 2,
            Self::StoreTaken(_) => 7,
            Self::Incomplete { status, .. } => *status,
        }
    }

    /// Whether the user knows, because they did it or have seen the message.
    fn is_known(&self) -> bool {
        matches!(self, Self::OutputClosed | Self::Signal(_) | Self::Usage)
    }
}

/// Tells the user what went wrong, in one line, and the system in one number.
pub fn report(error: &anyhow::Error) -> ExitCode {
    let is_known = error
        .chain()
        .any(|cause| cause.downcast_ref().is_some_and(Ending::is_known));
    if !is_known {
        say(format_args!("{error:#}"));
    }
    ExitCode::from(status(error))
}

/// Prints what came of arguments that are no command: a help or a version on standard output, or
/// what is wrong with them on standard error.
///
/// # Errors
///
/// [`Ending::Usage`] if they are wrong, and as of [`unwritten`].
pub fn usage(told: &clap::Error) -> anyhow::Result<()> {
    let printed = told.print();
    if told.use_stderr() {
        // That no reader is left makes it no better.
        return Err(Ending::Usage.into());
    }
    printed.map_err(|error| unwritten("standard output", error))
}

/// Writes a line to standard error. That no reader is left is no reason to fail.
pub fn say(line: impl std::fmt::Display) {
    let _ = writeln!(io::stderr(), "infinicache: {line}");
}

/// Writes a text to standard output.
///
/// # Errors
///
/// As of [`unwritten`].
pub fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    written.map_err(|error| unwritten("standard output", error))
}

/// Like [`print()`], but on another thread, so that Ctrl-C still works while a pager is not reading.
///
/// # Errors
///
/// As for [`unwritten`].
pub async fn print_async(text: String) -> anyhow::Result<()> {
    task::spawn_blocking(move || print(&text)).await?
}

/// Why a command ends that cannot write to `place`: quietly, if its reader has left.
pub fn unwritten(place: impl std::fmt::Display, error: io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Ending::OutputClosed.into(),
        _ => anyhow::Error::new(error).context(format!("cannot write to {place}")),
    }
}

/// The exit status for an error, by whatever of its causes is known.
pub fn status(error: &anyhow::Error) -> u8 {
    let of_cause = |cause: &(dyn Error + 'static)| {
        let ending = cause.downcast_ref().map(Ending::status);
        let of_client = || cause.downcast_ref().map(status_of_client);
        let of_proxy = || cause.downcast_ref().map(status_of_proxy);
        let of_bench = || cause.downcast_ref().map(status_of_bench);
        ending
            .or_else(of_client)
            .or_else(of_proxy)
            .or_else(of_bench)
    };
    error.chain().find_map(of_cause).unwrap_or(1)
}

fn status_of_client(error: &ClientError) -> u8 {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::PreconditionFailed => 3,
        ErrorKind::Lost => 4,
        ErrorKind::NoRoom | ErrorKind::InvalidInput | ErrorKind::Unauthorized => REFUSED,
        _ if error.is_retryable() => 6,
        // A file that gives nothing may do so later.
        ErrorKind::Io if is_late(error) => 6,
        _ => 1,
    }
}

/// Of commands for operators.
fn status_of_proxy(error: &ProxyError) -> u8 {
    match error {
        ProxyError::Miss => 3,
        ProxyError::Lost { .. } => 4,
        ProxyError::OutOfMemory(_) | ProxyError::Refused(_) => REFUSED,
        ProxyError::TimedOut(_)
        | ProxyError::Unreachable(_)
        | ProxyError::Connection { .. }
        | ProxyError::NoWrite => 6,
        ProxyError::Io(_) | ProxyError::Protocol(_) => 1,
    }
}

fn status_of_bench(failure: &BenchFailure) -> u8 {
    match failure {
        BenchFailure::Refused(_) | BenchFailure::Setup(_) => REFUSED,
        BenchFailure::TimedOut | BenchFailure::Connection(_) => 6,
        _ => 1,
    }
}

fn is_late(error: &ClientError) -> bool {
    let source = error.source().and_then(|it| it.downcast_ref::<io::Error>());
    source.is_some_and(|source| source.kind() == io::ErrorKind::TimedOut)
}

/// What went wrong and why, in one line.
pub fn causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use anyhow::{Context, anyhow};

    use super::*;

    fn status_of(error: impl Error + Send + Sync + 'static) -> u8 {
        let failed: anyhow::Result<()> = Err(error).context("cannot get \"x\"");
        status(&failed.context("once more").unwrap_err())
    }

    #[test]
    fn the_status_tells_what_can_be_done_about_an_error() {
        assert_eq!(status(&anyhow!("whatever")), 1);
        assert_eq!(status_of(Ending::Present), 3);
        let none: Result<infinicache_client::Version, _> = "none".parse();
        assert_eq!(status_of(none.unwrap_err()), 5);
        assert_eq!(status_of(ProxyError::Miss), 3);
        assert_eq!(status_of(ProxyError::Refused("no".into())), 5);
        assert_eq!(status_of(ProxyError::Unreachable("nobody".into())), 6);
        assert_eq!(status_of(Ending::Signal(2)), 130);
        assert_eq!(status_of(Ending::Usage), 2);
    }

    #[test]
    fn a_reader_that_leaves_is_no_error_but_a_full_disk_is() {
        let left = unwritten("x", io::ErrorKind::BrokenPipe.into());
        assert_eq!(status(&left), 141);
        assert!(left.downcast_ref::<Ending>().unwrap().is_known());
        let full = unwritten("x", io::ErrorKind::StorageFull.into());
        assert_eq!(status(&full), 1);
        assert!(format!("{full:#}").starts_with("cannot write to x: "));
    }
}
