//! Reserves a port for a child process that binds it later.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use tokio::net::TcpSocket;

/// A port that the system assigns to no other socket until this is dropped.
///
/// The reservation is a socket that is bound but does not listen. Connections are refused, and with
/// `SO_REUSEADDR`, Linux lets a server listen on the same port. Other systems do not, so there the
/// port is only known to have been free.
#[derive(Debug)]
pub(crate) struct Port {
    address: SocketAddr,
    _socket: Option<TcpSocket>,
}

impl Port {
    /// Reserves any free loopback port.
    pub(crate) fn pick() -> io::Result<Self> {
        Self::reserve((Ipv4Addr::LOCALHOST, 0).into())
    }

    /// Reserves `address`, or any free port if its port is 0. Fails if a server listens there.
    pub(crate) fn reserve(address: SocketAddr) -> io::Result<Self> {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(Self {
            address: socket.local_addr()?,
            _socket: cfg!(target_os = "linux").then_some(socket),
        })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn port_stays_bound_and_a_server_can_listen_on_it() {
        let port = Port::pick().unwrap();
        let exclusive = TcpSocket::new_v4().unwrap().bind(port.address());
        assert_eq!(exclusive.unwrap_err().kind(), io::ErrorKind::AddrInUse);
        let refused = TcpStream::connect(port.address()).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);

        let server = TcpListener::bind(port.address()).unwrap();
        let client = TcpStream::connect(port.address()).unwrap();
        assert_eq!(server.accept().unwrap().1, client.local_addr().unwrap());
        assert!(Port::reserve(port.address()).is_err());
    }
}
