//! Sends buffers over TCP without copying them into the kernel.
//!
//! The owner of a long-lived buffer [registers](register) it. [`poll_write`] recognizes its bytes by
//! their address, so they may pass through any code that writes slices, and gives the socket
//! references to their pages.
//!
//! The kernel may hold those references for any time, even after the socket is closed. So a buffer
//! that was sent this way is unmapped before it is freed: the kernel keeps the old pages, and the
//! allocator's next user gets new ones. The old pages count toward the socket's buffer size, as a
//! copy would.
//!
//! - `threshold`: the smallest buffer that is worth it;
//! - `registry`: the registered buffers, and their release;
//! - [`spare`]: released buffers that wait for their next use;
//! - `pipes`: the pipes that threads share;
//! - `splice`: the system calls, and the fallback to copying;
//! - [`loan`]: receiving into another task's buffer;
//! - [`queues`]: the memory of a socket's queues.

#![deny(unsafe_code)]

pub mod loan;
#[cfg(target_os = "linux")]
mod pipes;
pub mod queues;
#[cfg(target_os = "linux")]
mod registry;
pub mod spare;
#[cfg(target_os = "linux")]
mod splice;
#[cfg(all(test, target_os = "linux"))]
mod tests;
mod threshold;

use std::{
    io::{self, IoSlice},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use tokio::net::TcpStream;

pub use threshold::MIN_BYTES;

static SENT_BYTES: AtomicU64 = AtomicU64::new(0);

#[cfg(target_os = "linux")]
static PIPES: pipes::Pipes = pipes::Pipes::new();

/// Closes the pipes that no write has used since the last call, which leaves them to the user's other processes.
pub fn close_idle_pipes() {
    #[cfg(target_os = "linux")]
    PIPES.close_idle();
}

/// Returns the number of bytes that this process has sent without a copy.
pub fn sent_bytes() -> u64 {
    SENT_BYTES.load(Relaxed)
}

/// Returns the same bytes, which [`poll_write`] sends by reference once it has copied them `copies`
/// times. Replacing unmapped pages costs more than a copy, so it does not pay for a single read.
///
/// Has no effect on a buffer that is short or has other references. Pages that are not entirely within
/// its capacity are always copied.
pub fn register(bytes: Bytes, copies: usize) -> Bytes {
    #[cfg(target_os = "linux")]
    if bytes.len() >= MIN_BYTES {
        return registry::register(bytes, copies);
    }
    bytes
}

/// Returns whether `slices` are long enough that [`poll_write`] may gain over an ordinary write.
pub fn may_gain(slices: &[IoSlice<'_>]) -> bool {
    slices.iter().any(|it| it.len() >= MIN_BYTES)
}

/// Writes like `poll_write_vectored`, but sends [registered](register) bytes by reference.
pub fn poll_write(
    socket: &TcpStream,
    context: &mut Context<'_>,
    slices: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    loop {
        ready!(socket.poll_write_ready(context))?;
        #[cfg(target_os = "linux")]
        let written = socket.try_io(tokio::io::Interest::WRITABLE, || {
            splice::write(socket, slices, &PIPES, &SENT_BYTES)
        });
        #[cfg(not(target_os = "linux"))]
        let written = socket.try_write_vectored(slices);
        match written {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            written => return Poll::Ready(written),
        }
    }
}
