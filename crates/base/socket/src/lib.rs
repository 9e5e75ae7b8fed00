//! TCP sockets as values need them: what is written leaves at once, and a peer that is gone is
//! noticed.
//!
//! Two things hold bytes back. Nagle's algorithm waits for more of them
//! (`TCP_NODELAY` ends that). And where the system's congestion control is BBR,
//! the kernel spaces segments out by timers (`congestion`), which suits a long
//! way with queues of unknown length, and costs a process that sends units to a
//! dozen others over a short one a fifth of its throughput.
//!
//! What a peer that is gone would have sent is waited for until [`Keepalive`] ends that.
//!
//! Nothing here is needed for anything to work: what the system refuses stays as it is.
#![forbid(unsafe_code)]

mod common_name;
mod congestion;
mod dual_stack;
#[cfg(feature = "simulation")]
mod either;
pub mod entrance;
mod keepalive;
pub mod maybe_tls;
pub mod shared;
#[cfg(feature = "simulation")]
pub mod simulation;
pub mod tls;
mod validity;

use std::{io, net::SocketAddr, os::fd::AsFd, time::Duration};

use tokio::{
    net::{TcpListener, TcpSocket, TcpStream, lookup_host, tcp},
    runtime::Handle,
    time::sleep,
};
use tracing::{debug, warn};

#[cfg(feature = "simulation")]
pub use either::{Listener, ReadHalf, Stream, WriteHalf};
pub use keepalive::Keepalive;

/// How long a listener that failed is left alone.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The accept queue length of a listener that changes hands between processes. With the default of
/// 128, part of a burst of clients would have to retransmit.
const BACKLOG: i32 = 1024;

/// A listener for TCP connections.
#[cfg(not(feature = "simulation"))]
pub type Listener = TcpListener;
/// A TCP connection.
#[cfg(not(feature = "simulation"))]
pub type Stream = TcpStream;
/// What is received of a TCP connection.
#[cfg(not(feature = "simulation"))]
pub type ReadHalf = tcp::OwnedReadHalf;
/// What is sent of a TCP connection.
#[cfg(not(feature = "simulation"))]
pub type WriteHalf = tcp::OwnedWriteHalf;

/// A listener whose connections are not paced, and kept alive.
///
/// `[::]` accepts IPv4 and IPv6, or IPv4 alone on a host without IPv6.
///
/// # Errors
///
/// If the address cannot be bound.
#[cfg_attr(
    not(feature = "simulation"),
    expect(clippy::useless_conversion, reason = "one of two types")
)]
pub async fn listen(address: SocketAddr, keepalive: Keepalive) -> io::Result<Listener> {
    #[cfg(feature = "simulation")]
    if infinicache_host::simulation::is_running() {
        return simulation::Listener::bind(address).map(Listener::Simulated);
    }
    let listener = dual_stack::bind(address).await?;
    congestion::avoid_pacing(&listener);
    keepalive.apply(&listener);
    Ok(listener.into())
}

/// The listener that this process was given as its standard input, as `inetd` does it: so connections
/// wait there while the process does not run.
///
/// # Errors
///
/// If that is no listener.
pub fn inherit(keepalive: Keepalive) -> io::Result<Listener> {
    let listener = std::net::TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    // Fails if it is something else.
    listener.local_addr()?;
    adopt(listener, keepalive)
}

/// A listener that there is already.
///
/// # Errors
///
/// If the system refuses it.
#[cfg_attr(
    not(feature = "simulation"),
    expect(clippy::useless_conversion, reason = "one of two types")
)]
pub fn adopt(listener: std::net::TcpListener, keepalive: Keepalive) -> io::Result<Listener> {
    listener.set_nonblocking(true)?;
    rustix::net::listen(&listener, BACKLOG)?;
    let listener = TcpListener::from_std(listener)?;
    congestion::avoid_pacing(&listener);
    keepalive.apply(&listener);
    Ok(listener.into())
}

/// The next connection of a listener, and its peer. A listener that fails is asked again after a pause.
///
/// # Cancellation
///
/// Safe.
pub async fn accept(listener: &Listener) -> (Stream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => return (stream, dual_stack::canonical(peer)),
            Err(error) => {
                // Typically EMFILE: retrying at once would spin.
                warn!(%error, "cannot accept a connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Returns the peer's and the local address of an accepted connection. Those of an IPv4 client are
/// IPv4 addresses, even if the listener accepts both families.
///
/// # Errors
///
/// If the connection is already closed.
pub fn addresses(stream: &Stream) -> io::Result<(SocketAddr, SocketAddr)> {
    let (peer, local) = (stream.peer_addr()?, stream.local_addr()?);
    Ok((dual_stack::canonical(peer), dual_stack::canonical(local)))
}

/// Connects to the first address behind `name` that answers, after each socket has been prepared.
///
/// # Errors
///
/// That of the last address, or that there is none. There is no deadline.
pub async fn connect(
    name: &str,
    keepalive: Keepalive,
    prepare: impl Fn(&TcpSocket) -> io::Result<()>,
) -> io::Result<Stream> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for address in resolve(name).await? {
        match connect_to(address, keepalive, &prepare).await {
            Ok(stream) => return Ok(stream),
            Err(error) => {
                debug!(%address, %error, "cannot connect");
                failure = error;
            }
        }
    }
    Err(failure)
}

/// The addresses that a name stands for, `host:port`. An IPv6 address needs no brackets.
///
/// # Errors
///
/// That of the system. There is no deadline.
pub async fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(feature = "simulation")]
    if infinicache_host::simulation::is_running() {
        return simulation::resolve(name);
    }
    Ok(lookup_host(name).await?.collect())
}

/// Connects to one address, after the socket has been prepared.
///
/// # Errors
///
/// That of the system. There is no deadline.
#[cfg_attr(
    not(feature = "simulation"),
    expect(clippy::useless_conversion, reason = "one of two types")
)]
pub async fn connect_to(
    address: SocketAddr,
    keepalive: Keepalive,
    prepare: &impl Fn(&TcpSocket) -> io::Result<()>,
) -> io::Result<Stream> {
    #[cfg(feature = "simulation")]
    if infinicache_host::simulation::is_running() {
        return simulation::connect(address).await.map(Stream::Simulated);
    }
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_nodelay(true)?;
    congestion::avoid_pacing(&socket);
    keepalive.apply(&socket);
    prepare(&socket)?;
    socket.connect(address).await.map(Stream::from)
}

/// Has another runtime wait for what comes over a socket.
///
/// # Errors
///
/// If the halves are of two sockets, or the system does not allow it.
pub fn migrate(
    reader: ReadHalf,
    writer: WriteHalf,
    runtime: &Handle,
) -> io::Result<(ReadHalf, WriteHalf)> {
    let move_tcp = |reader: tcp::OwnedReadHalf, writer| {
        let stream = reader.reunite(writer).map_err(io::Error::other)?;
        let stream = stream.into_std()?;
        let _entered = runtime.enter();
        Ok::<_, io::Error>(TcpStream::from_std(stream)?.into_split())
    };
    #[cfg(not(feature = "simulation"))]
    return move_tcp(reader, writer);
    #[cfg(feature = "simulation")]
    match (reader, writer) {
        (ReadHalf::Tcp(reader), WriteHalf::Tcp(writer)) => {
            let (reader, writer) = move_tcp(reader, writer)?;
            Ok((ReadHalf::Tcp(reader), WriteHalf::Tcp(writer)))
        }
        // There is one runtime.
        halves => Ok(halves),
    }
}

/// Has another runtime wait for a connection, of which another descriptor is made for that.
fn renew(stream: &mut Stream, runtime: &Handle) -> io::Result<()> {
    let renew_tcp = |stream: &mut TcpStream| {
        let same = std::net::TcpStream::from(stream.as_fd().try_clone_to_owned()?);
        let _entered = runtime.enter();
        *stream = TcpStream::from_std(same)?;
        Ok(())
    };
    #[cfg(not(feature = "simulation"))]
    return renew_tcp(stream);
    #[cfg(feature = "simulation")]
    match stream {
        Stream::Tcp(stream) => renew_tcp(stream),
        // There is one runtime.
        Stream::Simulated(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn local() -> SocketAddr {
        (Ipv4Addr::LOCALHOST, 0).into()
    }

    #[tokio::test]
    async fn the_first_address_that_answers_is_taken() {
        let listener = listen(local(), Keepalive::PROMPT).await.unwrap();
        // The name has an address of the other family too, where no socket listens.
        let name = format!("localhost:{}", listener.local_addr().unwrap().port());
        let stream = connect(&name, Keepalive::PROMPT, |_| Ok(())).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), listener.local_addr().unwrap());
        assert!(stream.nodelay().unwrap());
    }

    #[tokio::test]
    async fn a_socket_that_cannot_be_prepared_is_not_connected() {
        let listener = listen(local(), Keepalive::PROMPT).await.unwrap();
        let name = listener.local_addr().unwrap().to_string();
        let refused = connect(&name, Keepalive::PROMPT, |_| {
            Err(io::ErrorKind::Unsupported.into())
        })
        .await;
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::Unsupported);
    }
}
