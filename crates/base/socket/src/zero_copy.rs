//! Vectored writes that send [registered](infinicache_zero_copy::register) bytes by reference.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::AsyncWrite,
    net::{TcpStream, tcp},
};

#[cfg(feature = "simulation")]
use crate::either;

/// A socket, or its write half.
pub trait ZeroCopyWrite: AsyncWrite + Unpin {
    /// Returns the kernel's socket, or `None` for a simulated one.
    fn tcp(&self) -> Option<&TcpStream>;

    /// Writes like [`AsyncWrite::poll_write_vectored`], but copies no registered bytes.
    fn poll_write_zero_copy(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.tcp() {
            Some(socket) if infinicache_zero_copy::may_gain(slices) => {
                infinicache_zero_copy::poll_write(socket, context, slices)
            }
            _ => Pin::new(self).poll_write_vectored(context, slices),
        }
    }
}

impl ZeroCopyWrite for TcpStream {
    fn tcp(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

impl ZeroCopyWrite for tcp::OwnedWriteHalf {
    fn tcp(&self) -> Option<&TcpStream> {
        Some(self.as_ref())
    }
}

#[cfg(feature = "simulation")]
impl ZeroCopyWrite for either::Stream {
    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(socket) => socket.tcp(),
            Self::Simulated(_) => None,
        }
    }
}

#[cfg(feature = "simulation")]
impl ZeroCopyWrite for either::WriteHalf {
    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(socket) => socket.tcp(),
            Self::Simulated(_) => None,
        }
    }
}
