//! Errors in a trace.

use std::io;

/// Maximum lengths of a row and of a key, in bytes.
pub(super) const MAX_ROW_BYTES: u64 = 64 << 10;
pub(super) const MAX_KEY_BYTES: usize = 512;

/// An error from reading a trace.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file has no valid header.
    #[error(
        "line 1: expected a header that has each of the columns timestamp_ms, op, key and bytes \
         once, in any order, separated by commas, semicolons, tabs or |"
    )]
    Header,
    /// A line is invalid.
    #[error("line {line}: {wrong}")]
    Line {
        /// The line number, starting at 1.
        line: u64,
        /// The problem with the line.
        wrong: LineError,
    },
    /// There is nothing to replay.
    #[error("nothing to replay: expected at least one GET, SET, PUT, DEL or DELETE")]
    Empty,
}

/// A problem with one line of a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// The row is too long.
    #[error("the row is longer than {MAX_ROW_BYTES} bytes, or a quote is not closed")]
    TooLong,
    /// A quoted field continues to the end of the file.
    #[error("a quote is not closed")]
    Quote,
    /// The row has more or fewer fields than the header.
    #[error("expected as many fields as the header has: quote a field that contains the separator")]
    Fields,
    /// The time is not a number.
    #[error("timestamp_ms: expected a whole number of milliseconds, such as 1500")]
    Timestamp,
    /// The time is before that of the previous row.
    #[error("timestamp_ms is less than in the previous row: sort the trace by time")]
    Backwards,
    /// The operation is not a word.
    #[error("op: expected a word of at most 16 letters, such as GET, SET or DEL")]
    Operation,
    /// The key is empty or too long.
    #[error("key: expected 1 to {MAX_KEY_BYTES} bytes")]
    Key,
    /// The size is not a number.
    #[error("bytes: expected a size such as 4096 or 4KiB")]
    Bytes,
}
