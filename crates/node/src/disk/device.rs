//! The operations on a disk node's file. The simulation replaces them with those of a disk that is slow and fails.

use std::{
    fmt::Debug,
    io::{self, IoSliceMut},
    ops::Range,
};

/// The way in which a piece of work uses the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It reads this many bytes.
    Read(usize),
    /// It changes the file, and writes this many bytes.
    Write(usize),
    /// It measures the file system, which usually answers also while its disk hangs.
    Measure,
}

/// The space on a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// A number that is the same for all nodes on this file system, and for no others.
    pub file_system: u64,
    /// Its size in bytes.
    pub total_bytes: u64,
    /// The bytes that files can still take.
    pub available_bytes: u64,
}

/// The file of a disk node. All methods but [`Self::dispatch`] may block for any time, and fail with the file
/// system's error.
pub trait Device: Debug + Send + Sync {
    /// Starts `work`, which calls the other methods, on a thread that may block.
    fn dispatch(&self, access: Access, work: Box<dyn FnOnce() + Send>);

    /// Fills `parts` from `offset` on, and returns the number of bytes read.
    fn read_at(&self, parts: &mut [IoSliceMut<'_>], offset: u64) -> io::Result<usize>;

    /// Writes all `bytes` at `offset`. Once it has succeeded, the write cannot fail any more.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Returns the blocks of `range` to the file system.
    fn discard(&self, range: Range<u64>) -> io::Result<()>;

    /// Returns the space on the file system.
    fn space(&self) -> io::Result<Space>;
}
