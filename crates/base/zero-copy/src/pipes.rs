//! The pipes that the threads of a process share.
//!
//! All pipes of an unprivileged user may have 64 MiB by default, in all containers of a host together. That
//! is 256 of these, so a process has only as many as it uses at once, and not one for each thread.

use std::{
    fs::File,
    io,
    os::fd::OwnedFd,
    sync::{
        Once,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};
use tracing::info;

/// The capacity of a pipe.
const PIPE_BYTES: usize = 256 << 10;

/// The writes that are copied after a pipe could not be created. They carry about 256 MiB.
const PAUSE_WRITES: u32 = 1024;

#[derive(Debug)]
pub(crate) struct Pipe {
    pub(crate) reader: OwnedFd,
    pub(crate) writer: OwnedFd,
    /// Takes what a socket has no room for.
    pub(crate) null: File,
}

#[derive(Debug)]
pub(crate) struct Pipes {
    /// Empty pipes, each with whether it has been used since the last [`Self::close_idle`].
    unused: Mutex<Vec<(Pipe, bool)>>,
    /// The writes to copy before the next attempt to create a pipe.
    pause: AtomicU32,
    is_forbidden: AtomicBool,
}

impl Pipe {
    pub(crate) fn new() -> io::Result<Self> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        fcntl_setpipe_size(&writer, PIPE_BYTES)?;
        let null = File::options().write(true).open("/dev/null")?;
        Ok(Self {
            reader,
            writer,
            null,
        })
    }
}

impl Pipes {
    pub(crate) const fn new() -> Self {
        Self {
            unused: Mutex::new(Vec::new()),
            pause: AtomicU32::new(0),
            is_forbidden: AtomicBool::new(false),
        }
    }

    /// Returns an empty pipe, or `None` if this write must be copied.
    pub(crate) fn take(&self) -> Option<Pipe> {
        if let Some((pipe, _)) = self.unused.lock().pop() {
            return Some(pipe);
        }
        let count_down = |left: u32| left.checked_sub(1);
        if self.pause.try_update(Relaxed, Relaxed, count_down).is_ok() {
            return None;
        }
        let pause = |error: &io::Error| {
            self.pause.store(PAUSE_WRITES, Relaxed);
            log_refusal(error);
        };
        Pipe::new().inspect_err(pause).ok()
    }

    /// Keeps `pipe`, which must be empty, for the next write.
    pub(crate) fn put_back(&self, pipe: Pipe) {
        self.unused.lock().push((pipe, true));
    }

    /// Closes the pipes that no write has used since the last call.
    pub(crate) fn close_idle(&self) {
        self.unused
            .lock()
            .retain_mut(|(_, was_used)| std::mem::take(was_used));
    }

    /// Records that the kernel does not splice for this process.
    pub(crate) fn forbid(&self, error: &io::Error) {
        self.is_forbidden.store(true, Relaxed);
        log_refusal(error);
    }

    pub(crate) fn is_forbidden(&self) -> bool {
        self.is_forbidden.load(Relaxed)
    }
}

fn log_refusal(error: &io::Error) {
    static LOGGED: Once = Once::new();
    LOGGED.call_once(|| {
        info!(event = "zero_copy_refused", %error, "the kernel refuses to splice; copying instead");
    });
}
