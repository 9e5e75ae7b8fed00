//! Vectored writes that send [registered](infinicache_zero_copy::register) bytes by reference.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{io::AsyncWrite, net::TcpStream};

use crate::WriteHalf;

/// Returns the kernel's socket, or `None` for a simulated one.
pub(crate) fn tcp(half: &WriteHalf) -> Option<&TcpStream> {
    #[cfg(not(feature = "simulation"))]
    return Some(half.as_ref());
    #[cfg(feature = "simulation")]
    match half {
        WriteHalf::Tcp(half) => Some(half.as_ref()),
        WriteHalf::Simulated(_) => None,
    }
}

/// Writes like [`AsyncWrite::poll_write_vectored`], but copies no registered bytes.
pub(crate) fn poll_write(
    half: &mut WriteHalf,
    context: &mut Context<'_>,
    slices: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    match tcp(half) {
        Some(socket) if infinicache_zero_copy::may_gain(slices) => {
            infinicache_zero_copy::poll_write(socket, context, slices)
        }
        _ => Pin::new(half).poll_write_vectored(context, slices),
    }
}
