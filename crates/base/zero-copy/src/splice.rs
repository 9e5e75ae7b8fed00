//! Moves references to pages into a socket, through a pipe.

use std::{
    io::{self, IoSlice},
    os::fd::{AsFd, BorrowedFd},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use rustix::{
    io::Errno,
    net::{SendAncillaryBuffer, SendFlags, sendmsg},
    pipe::{IoSliceRaw, SpliceFlags, splice, vmsplice},
};

use crate::{
    pipes::{Pipe, Pipes},
    registry,
};

/// The size of a slice below which it is not looked up. The rest of a partial write may be short.
const MIN_SLICE_BYTES: usize = 32 << 10;

/// The maximum number of slices in one system call.
const MAX_SLICES: usize = 1024;

enum Failure {
    Socket(Errno),
    /// The pipe must not be used again.
    Pipe(Errno),
}

/// Writes the start of `slices` without blocking. Adds the bytes that were not copied to `shared`.
pub(crate) fn write(
    socket: impl AsFd,
    slices: &[IoSlice<'_>],
    pipes: &Pipes,
    shared: &AtomicU64,
) -> io::Result<usize> {
    let socket = socket.as_fd();
    let slices = &slices[..slices.len().min(MAX_SLICES)];
    let mut long = (0..slices.len()).filter(|at| slices[*at].len() >= MIN_SLICE_BYTES);
    let first = if pipes.is_forbidden() {
        None
    } else {
        long.find_map(|at| Some((at, registry::share(&slices[at])?)))
    };
    let Some((at, (offset, pages))) = first else {
        return copy(socket, slices, SendFlags::empty());
    };
    let Some(pipe) = pipes.take() else {
        return copy(socket, slices, SendFlags::empty());
    };
    let head = [&slices[..at], &[IoSlice::new(&slices[at][..offset])]].concat();
    let mut written = 0;
    if let length @ 1.. = head.iter().map(|it| it.len()).sum() {
        match copy(socket, &head, SendFlags::MORE) {
            Ok(copied) if copied == length => written = copied,
            result => {
                pipes.put_back(pipe);
                return result;
            }
        }
    }
    let mut sent = 0;
    let result = pipe.send(socket, pages, &mut sent);
    shared.fetch_add(sent as u64, Relaxed);
    match result {
        Err(Failure::Pipe(error)) => pipes.forbid(&error.into()),
        _ => pipes.put_back(pipe),
    }
    match (written + sent, result) {
        (0, Err(Failure::Socket(error))) => Err(error.into()),
        (0, _) => copy(socket, slices, SendFlags::empty()),
        (written, _) => Ok(written),
    }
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

impl Pipe {
    /// Sends `pages` until the socket is full. `sent` counts the bytes, also if this fails.
    #[allow(unsafe_code, reason = "the kernel keeps references to the bytes")]
    fn send(&self, socket: BorrowedFd<'_>, pages: &[u8], sent: &mut usize) -> Result<(), Failure> {
        while let rest @ [_, ..] = &pages[*sent..] {
            let slices = [IoSliceRaw::from_slice(rest)];
            // SAFETY: This is the pipe's writing end, so the kernel only reads.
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
