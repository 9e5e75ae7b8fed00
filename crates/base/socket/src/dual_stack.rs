//! Dual-stack listeners, which accept both IPv4 and IPv6.
//!
//! `[::]` means every address of the host, in whichever families it has. One configuration therefore
//! works on IPv4, IPv6 and dual-stack clusters.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
};

use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket};
use tracing::debug;

/// The accept queue length, which is Linux's default maximum. A node gets 1,152 connections at once from
/// 1,024 ranks and their fronts, and each one beyond the queue waits a second to retransmit.
pub(crate) const BACKLOG: u32 = 4096;

/// Binds `address`. `[::]` also accepts IPv4, and becomes `0.0.0.0` on a host without IPv6.
pub(crate) async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        bind_all(address.port(), TcpSocket::new_v6()).await
    } else {
        TcpListener::bind(address).await
    }
}

async fn bind_all(port: u16, ipv6: io::Result<TcpSocket>) -> io::Result<TcpListener> {
    let unsupported = match ipv6 {
        Ok(socket) => {
            // The default depends on the system: net.ipv6.bindv6only on Linux.
            sockopt::set_ipv6_v6only(&socket, false)?;
            socket.set_reuseaddr(true)?;
            match socket.bind((Ipv6Addr::UNSPECIFIED, port).into()) {
                Ok(()) => return socket.listen(BACKLOG),
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => error,
                Err(error) => return Err(error),
            }
        }
        Err(error) => error,
    };
    debug!(error = %unsupported, port, "IPv6 is unavailable; listening on IPv4 only");
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
}

/// Turns `[::ffff:10.0.0.1]:1`, as a dual-stack listener reports IPv4, into `10.0.0.1:1`.
pub(crate) fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use rustix::io::Errno;
    use tokio::net::TcpStream;

    use super::*;
    use crate::{Keepalive, accept, addresses, listen, resolve};

    #[tokio::test]
    async fn both_families_report_canonical_addresses() {
        let all = (Ipv6Addr::UNSPECIFIED, 0).into();
        let listener = listen(all, Keepalive::INTERNAL).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut loopbacks = vec![IpAddr::from(Ipv4Addr::LOCALHOST)];
        if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).await.is_ok() {
            loopbacks.push(Ipv6Addr::LOCALHOST.into());
        }
        for ip in loopbacks {
            let client = TcpStream::connect((ip, port)).await.unwrap();
            let (stream, peer) = accept(&listener).await;
            assert_eq!(peer, client.local_addr().unwrap());
            assert_eq!(addresses(&stream).unwrap(), (peer, (ip, port).into()));
        }
    }

    #[tokio::test]
    async fn falls_back_to_ipv4_without_ipv6() {
        let listener = bind_all(0, Err(Errno::AFNOSUPPORT.into())).await.unwrap();
        assert_eq!(listener.local_addr().unwrap().ip(), Ipv4Addr::UNSPECIFIED);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn connections_wait_in_a_long_accept_queue() {
        let limit = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let listener = listen((Ipv4Addr::LOCALHOST, 0).into(), Keepalive::INTERNAL)
            .await
            .unwrap();
        // A closed connection keeps its place until it is accepted.
        for _ in 0..limit.trim().parse::<u32>().unwrap().min(1152) {
            let timeout = std::time::Duration::from_secs(10);
            std::net::TcpStream::connect_timeout(&listener.local_addr().unwrap(), timeout).unwrap();
        }
    }

    #[tokio::test]
    async fn port_in_use_is_an_error() {
        let mut address = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
        let first = bind(address).await.unwrap();
        address.set_port(first.local_addr().unwrap().port());
        let error = bind(address).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }

    /// Manifests write `$(POD_IP):PORT`, and cannot know whether the address needs brackets.
    #[tokio::test]
    async fn ipv6_resolves_with_and_without_brackets() {
        for (name, expected) in [
            ("[fd00::1]:6381", "[fd00::1]:6381"),
            ("fd00::1:6381", "[fd00::1]:6381"),
            ("fd00:::6381", "[fd00::]:6381"),
            ("1:2:3:4:5:6:7:8:6381", "[1:2:3:4:5:6:7:8]:6381"),
        ] {
            let expected: SocketAddr = expected.parse().unwrap();
            assert_eq!(resolve(name).await.unwrap(), [expected]);
        }
    }
}
