//! Wakes an asyncio loop through a socket, so that the runtime's threads do not need the GIL.

use std::{
    io::{Read, Write},
    mem,
    os::{
        fd::{AsRawFd, RawFd},
        unix::net::UnixStream,
    },
    sync::Arc,
};

use parking_lot::Mutex;
use pyo3::prelude::*;

use crate::{operation::Operation, runtime::runtime};

struct Queue {
    tokens: Mutex<Vec<u64>>,
    reader: UnixStream,
    writer: UnixStream,
}

/// A queue of ended operations, with a descriptor that is readable while it has entries.
#[pyclass(frozen, module = "infinicache._native")]
pub(crate) struct Completions {
    queue: Arc<Queue>,
}

#[pymethods]
impl Completions {
    #[new]
    fn new() -> PyResult<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        let queue = Arc::new(Queue {
            tokens: Mutex::default(),
            reader,
            writer,
        });
        Ok(Self { queue })
    }

    fn fileno(&self) -> RawFd {
        self.queue.reader.as_raw_fd()
    }

    /// Queues `token` when `operation` has ended.
    fn watch(&self, py: Python<'_>, operation: &mut Operation, token: u64) -> PyResult<()> {
        let mut ended = operation.ended()?;
        let queue = self.queue.clone();
        runtime(py)?.spawn(async move {
            let _ = ended.changed().await;
            queue.tokens.lock().push(token);
            // If the socket is full, it is readable already.
            let _ = (&queue.writer).write(&[0]);
        });
        Ok(())
    }

    /// Removes and returns the queued tokens.
    fn take(&self) -> Vec<u64> {
        // In the other order, a token could stay queued without a byte to announce it.
        let _ = (&self.queue.reader).read(&mut [0; 1024]);
        mem::take(&mut self.queue.tokens.lock())
    }
}
