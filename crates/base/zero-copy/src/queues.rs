//! Measures and limits the kernel's queues of a TCP socket, which count as its container's memory.
//!
//! Unlike `SO_SNDBUF` and `SO_RCVBUF`, these limits leave the kernel's autotuning on, and are not capped by
//! `net.core.wmem_max`, so a connection with a long round trip keeps its speed. They are best effort, and
//! have no effect on other systems than Linux.

#[cfg(target_os = "linux")]
use std::ffi::c_int;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::TcpStream;

/// Returns the memory in bytes of all that is unsent or unacknowledged, or `None` if the kernel does not say.
#[cfg(target_os = "linux")]
pub fn send_queue_bytes(socket: &TcpStream) -> Option<usize> {
    const INDEX: usize = libc::SK_MEMINFO_WMEM_QUEUED as usize;
    let counters = get::<{ INDEX + 1 }>(socket, libc::SOL_SOCKET, libc::SO_MEMINFO)?;
    counters[INDEX].try_into().ok()
}

/// Makes writes block while about `bytes` are unsent. Bytes in flight do not count.
#[cfg(target_os = "linux")]
pub fn limit_unsent(socket: &TcpStream, bytes: usize) {
    set_tcp(socket, libc::TCP_NOTSENT_LOWAT, bytes);
}

/// Limits the receive window to `bytes`, or to two segments. Autotuning may lift the limit, so repeat this.
#[cfg(target_os = "linux")]
pub fn limit_window(socket: &TcpStream, bytes: usize) {
    // A sender that has no room for a segment waits for a timer.
    if let Some([segment]) = get(socket, libc::IPPROTO_TCP, libc::TCP_MAXSEG) {
        let bytes = bytes.max(2 * segment as usize);
        set_tcp(socket, libc::TCP_WINDOW_CLAMP, bytes);
    }
}

/// Makes closing reset the connection. Otherwise the kernel keeps the send queue for minutes.
pub fn discard_on_close(socket: &TcpStream) {
    let _ = sockopt::set_socket_linger(socket, Some(Duration::ZERO));
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "rustix lacks these options")]
fn get<const N: usize>(socket: &TcpStream, level: c_int, name: c_int) -> Option<[c_int; N]> {
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(socket);
    let mut values = [0; N];
    let mut length = size_of_val(&values) as libc::socklen_t;
    let pointer = values.as_mut_ptr().cast();
    // SAFETY: The kernel writes at most `length` bytes, and any bytes are valid integers.
    let result = unsafe { libc::getsockopt(descriptor, level, name, pointer, &raw mut length) };
    (result == 0).then_some(values)
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "rustix lacks these options")]
fn set_tcp(socket: &TcpStream, name: c_int, value: usize) {
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(socket);
    let value = c_int::try_from(value).unwrap_or(c_int::MAX);
    let length = size_of_val(&value) as libc::socklen_t;
    let pointer = (&raw const value).cast();
    // SAFETY: The kernel only reads the `length` bytes of `value`.
    unsafe { libc::setsockopt(descriptor, libc::IPPROTO_TCP, name, pointer, length) };
}

/// Returns `None`.
#[cfg(not(target_os = "linux"))]
pub fn send_queue_bytes(_: &TcpStream) -> Option<usize> {
    None
}

/// Does nothing.
#[cfg(not(target_os = "linux"))]
pub fn limit_unsent(_: &TcpStream, _: usize) {}

/// Does nothing.
#[cfg(not(target_os = "linux"))]
pub fn limit_window(_: &TcpStream, _: usize) {}
