//! Linux's calls for directories in memory, which Python's standard library lacks in some or all builds.

use std::{
    io,
    mem::MaybeUninit,
    os::fd::{IntoRawFd, OwnedFd, RawFd},
    path::PathBuf,
};

use pyo3::prelude::*;
use rustix::{
    fs::{
        MemfdFlags,
        inotify::{self, CreateFlags, ReadFlags, WatchFlags},
    },
    io::Errno,
};

/// Creates an empty file in memory, and returns its descriptor, which the caller must close.
#[pyfunction]
pub(crate) fn memory_file(name: &str) -> io::Result<RawFd> {
    Ok(rustix::fs::memfd_create(name, MemfdFlags::CLOEXEC)?.into_raw_fd())
}

/// Notices which files of a directory are opened, by any code.
#[pyclass(frozen, module = "infinicache._native")]
pub(crate) struct OpenWatch(OwnedFd);

#[pymethods]
impl OpenWatch {
    #[new]
    fn new(directory: PathBuf) -> io::Result<Self> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        inotify::add_watch(&events, directory, WatchFlags::OPEN)?;
        Ok(Self(events))
    }

    /// Returns the names of those that were opened since the last call, or `None` if the kernel has lost count.
    fn take(&self) -> io::Result<Option<Vec<String>>> {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(&self.0, &mut buffer);
        let mut names = Vec::new();
        let mut is_complete = true;
        loop {
            let event = match events.next() {
                Err(Errno::AGAIN) => return Ok(is_complete.then_some(names)),
                event => event?,
            };
            is_complete &= !event.events().contains(ReadFlags::QUEUE_OVERFLOW);
            names.extend(
                event
                    .file_name()
                    .map(|it| it.to_string_lossy().into_owned()),
            );
        }
    }
}
