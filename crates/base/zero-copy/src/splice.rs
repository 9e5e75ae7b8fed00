//! Moves references to pages into a socket, through a pipe.

use std::{
    cell::RefCell,
    fs::File,
    io::{self, IoSlice},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::{
        Once,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use rustix::{
    io::Errno,
    net::{SendAncillaryBuffer, SendFlags, sendmsg},
    pipe::{IoSliceRaw, PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice, vmsplice},
};
use tracing::info;

use crate::registry::{self, SharedPages};

/// The capacity of a pipe. All pipes of an unprivileged user may have 64 MiB by default.
const PIPE_BYTES: usize = 256 << 10;

/// The size of a slice below which it is not looked up. The rest of a partial write may be short.
const MIN_SLICE_BYTES: usize = 32 << 10;

/// The maximum number of slices in one system call.
const MAX_SLICES: usize = 1024;

thread_local! {
    /// This thread's pipe, which is empty between writes. `None` once the kernel has refused.
    static PIPE: RefCell<Option<Pipe>> = RefCell::new(Pipe::new().inspect_err(log_refusal).ok());
}

struct Pipe {
    reader: OwnedFd,
    writer: OwnedFd,
    /// Takes what a socket has no room for.
    null: File,
}

enum Failure {
    Socket(Errno),
    /// The pipe must not be used again.
    Pipe(Errno),
}

/// Writes the start of `slices` without blocking. Adds the bytes that were not copied to `shared`.
pub(crate) fn write(
    socket: impl AsFd,
    slices: &[IoSlice<'_>],
    shared: &AtomicU64,
) -> io::Result<usize> {
    let socket = socket.as_fd();
    let slices = &slices[..slices.len().min(MAX_SLICES)];
    PIPE.with_borrow_mut(|slot| {
        let mut long = (0..slices.len()).filter(|at| slices[*at].len() >= MIN_SLICE_BYTES);
        let Some((pipe, (at, (offset, pages)))) = slot.as_ref().and_then(|pipe| {
            let first = long.find_map(|at| Some((at, registry::share(&slices[at])?)))?;
            Some((pipe, first))
        }) else {
            return copy(socket, slices, SendFlags::empty());
        };
        let head = [&slices[..at], &[IoSlice::new(&slices[at][..offset])]].concat();
        let mut written = 0;
        if let length @ 1.. = head.iter().map(|it| it.len()).sum() {
            written = copy(socket, &head, SendFlags::MORE)?;
            if written < length {
                return Ok(written);
            }
        }
        let mut sent = 0;
        let result = pipe.send(socket, &pages, &mut sent);
        shared.fetch_add(sent as u64, Relaxed);
        if let Err(Failure::Pipe(error)) = result {
            log_refusal(&error.into());
            *slot = None;
        }
        match (written + sent, result) {
            (0, Err(Failure::Socket(error))) => Err(error.into()),
            (0, _) => copy(socket, slices, SendFlags::empty()),
            (written, _) => Ok(written),
        }
    })
}

fn copy(socket: BorrowedFd<'_>, slices: &[IoSlice<'_>], flags: SendFlags) -> io::Result<usize> {
    let control = &mut SendAncillaryBuffer::default();
    Ok(sendmsg(
        socket,
        slices,
        control,
        flags | SendFlags::NOSIGNAL,
    )?)
}

fn log_refusal(error: &io::Error) {
    static LOGGED: Once = Once::new();
    LOGGED.call_once(|| {
        info!(event = "zero_copy_refused", %error, "the kernel refuses to splice; copying instead");
    });
}

impl Pipe {
    fn new() -> io::Result<Self> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        fcntl_setpipe_size(&writer, PIPE_BYTES)?;
        let null = File::options().write(true).open("/dev/null")?;
        Ok(Self {
            reader,
            writer,
            null,
        })
    }

    /// Sends `pages` until the socket is full. `sent` counts the bytes, also if this fails.
    #[allow(unsafe_code, reason = "the kernel keeps references to the bytes")]
    fn send(
        &self,
        socket: BorrowedFd<'_>,
        pages: &SharedPages<'_>,
        sent: &mut usize,
    ) -> Result<(), Failure> {
        while let rest @ [_, ..] = &pages.bytes()[*sent..] {
            let slices = [IoSliceRaw::from_slice(rest)];
            // SAFETY: This is the pipe's writing end, so the kernel only reads. The pages of
            // `SharedPages` are never written to again.
            let queued = unsafe { vmsplice(&self.writer, &slices, SpliceFlags::NONBLOCK) };
            let queued = queued.map_err(Failure::Pipe)?;
            let mut flags = SpliceFlags::NONBLOCK;
            flags.set(SpliceFlags::MORE, queued < rest.len());
            let result = splice(&self.reader, None, socket, None, queued, flags);
            let moved = result.unwrap_or(0);
            *sent += moved;
            if moved < queued {
                // This also fails if `splice` itself is forbidden.
                self.discard(queued - moved).map_err(Failure::Pipe)?;
                return match result {
                    Err(error @ (Errno::INVAL | Errno::OPNOTSUPP)) => Err(Failure::Pipe(error)),
                    result => result.map(drop).map_err(Failure::Socket),
                };
            }
        }
        Ok(())
    }

    fn discard(&self, length: usize) -> Result<(), Errno> {
        let flags = SpliceFlags::NONBLOCK;
        let discarded = splice(&self.reader, None, &self.null, None, length, flags)?;
        (discarded == length).then_some(()).ok_or(Errno::IO)
    }
}

/// Makes the next `vmsplice` of this thread fail, as a seccomp profile may.
#[cfg(test)]
pub(crate) fn break_pipe() {
    PIPE.with_borrow_mut(|pipe| {
        if let Some(pipe) = pipe {
            pipe.writer = pipe.null.try_clone().unwrap().into();
        }
    });
}

/// Returns whether this thread has fallen back to copying.
#[cfg(test)]
pub(crate) fn is_refused() -> bool {
    PIPE.with_borrow(Option::is_none)
}
