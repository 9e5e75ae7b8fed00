//! The operations on a disk node's file. The simulation replaces them with those of a disk that is slow and fails.

use std::{
    fmt::Debug,
    fs::File,
    io::{self, IoSliceMut},
    os::unix::fs::FileExt,
};

use infinicache_host::task;

/// What a piece of work does with the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It reads this many bytes.
    Read(usize),
    /// It writes this many bytes.
    Write(usize),
}

/// The file of a disk node. All methods but [`Self::dispatch`] may block for any time.
pub trait Device: Debug + Send + Sync {
    /// Starts `work`, which calls the other methods, on a thread that may block.
    fn dispatch(&self, access: Access, work: Box<dyn FnOnce() + Send>);

    /// Fills `parts` from `offset` on, and returns the number of bytes read.
    ///
    /// # Errors
    ///
    /// Returns the file system's error.
    fn read_at(&self, parts: &mut [IoSliceMut<'_>], offset: u64) -> io::Result<usize>;

    /// Writes all `bytes` at `offset`.
    ///
    /// # Errors
    ///
    /// Returns the file system's error. Some of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
}

/// A real file.
#[derive(Debug)]
pub(crate) struct FileDevice {
    file: File,
}

impl FileDevice {
    pub(crate) fn new(file: File) -> Self {
        // A file system that refuses this goes through the page cache, which the kernel reclaims.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::DIRECT);
        Self { file }
    }
}

impl Device for FileDevice {
    fn dispatch(&self, _: Access, work: Box<dyn FnOnce() + Send>) {
        task::spawn_blocking(work);
    }

    fn read_at(&self, parts: &mut [IoSliceMut<'_>], offset: u64) -> io::Result<usize> {
        Ok(rustix::io::preadv(&self.file, parts, offset)?)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }
}
