//! The tokio runtime, which each process starts on first use because threads do not survive a fork.

use std::{hint, io, mem, process, thread};

use parking_lot::Mutex;
use pyo3::{exceptions::PyRuntimeError, prelude::*};
use tokio::runtime::{Builder, Handle, Runtime};

/// The limit on threads. A host usually runs a process for each GPU, and their workers.
const MAX_THREADS: usize = 8;

/// A value that belongs to a runtime. A forked child neither uses nor drops it, since either would
/// act on the sockets and the poller that it shares with its parent.
pub(crate) struct ProcessLocal<T> {
    process: u32,
    value: Option<T>,
}

impl<T> ProcessLocal<T> {
    pub(crate) const EMPTY: Self = Self {
        process: 0,
        value: None,
    };

    pub(crate) fn new(value: T) -> Self {
        Self {
            process: process::id(),
            value: Some(value),
        }
    }

    /// Returns the value, or an error if another process created it.
    pub(crate) fn get(&mut self) -> PyResult<&mut T> {
        let is_ours = self.process == process::id();
        let value = self.value.as_mut().filter(|_| is_ours);
        value.ok_or_else(|| PyRuntimeError::new_err("a transfer cannot continue after a fork"))
    }

    /// Returns this process's value, and creates it if necessary.
    pub(crate) fn get_or_create(
        &mut self,
        create: impl FnOnce() -> PyResult<T>,
    ) -> PyResult<&mut T> {
        if self.process != process::id() {
            *self = Self::new(create()?);
        }
        self.get()
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.process != process::id() {
            mem::forget(self.value.take());
        }
    }
}

/// Returns this process's runtime. Requires the GIL, so that no thread forks while it is locked.
pub(crate) fn runtime(_: Python<'_>) -> PyResult<Handle> {
    static RUNTIME: Mutex<ProcessLocal<Runtime>> = Mutex::new(ProcessLocal::EMPTY);
    let mut runtime = RUNTIME.lock();
    Ok(runtime.get_or_create(|| Ok(start()?))?.handle().clone())
}

fn start() -> io::Result<Runtime> {
    // glibc keeps free memory up to twice the largest block that it has unmapped, if that was
    // below 32 MiB. Without such a block, the buffers of most units would be new pages.
    drop(hint::black_box(Vec::<u8>::with_capacity(30 << 20)));
    let cores = thread::available_parallelism().map_or(1, usize::from);
    Builder::new_multi_thread()
        .worker_threads(cores.min(MAX_THREADS))
        .thread_name("infinicache")
        .enable_all()
        .build()
}
