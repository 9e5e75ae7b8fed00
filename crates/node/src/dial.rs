//! Connects to a proxy and performs the hello/welcome handshake.
//!
//! A name may resolve to several proxies: followers, one that has exited or is fenced, and the one
//! that woke this node. The waking proxy may also send its own address followed by a name that will
//! resolve to its successor, as in `10.0.0.7:6381,proxies:6381`. So the node tries each address in
//! turn until one welcomes it.

use std::{collections::BTreeSet, io, net::SocketAddr, time::Duration};

use infinicache_host::clock;
use infinicache_socket::{Keepalive, Stream, link::LinkStream};
use infinicache_wire::{
    Decoder, FrameError, Outbox, Protocols,
    handshake::{Hello, Welcome},
    secret::Secret,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpSocket,
    time::timeout,
};
use tracing::debug;

/// Timeout for resolving a proxy's name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for connecting to a proxy.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the proxy's welcome.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for all addresses together.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of addresses to try.
const MAX_ADDRESSES: usize = 8;

/// Socket buffer size: four units, so that a burst takes few system calls.
const SOCKET_BUFFER: u32 = 1 << 20;

/// A new connection on which the proxy has welcomed the node.
#[derive(Debug)]
pub(crate) struct WelcomedConnection {
    pub(crate) stream: LinkStream,
    /// Holds any bytes that the proxy sent after its welcome.
    pub(crate) decoder: Decoder,
    pub(crate) welcome: Welcome,
}

/// An error from connecting to a proxy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("failed to resolve the proxy's address")]
    Lookup(#[source] io::Error),
    #[error("resolving the proxy's address timed out after {LOOKUP_TIMEOUT:?}")]
    LookupTimeout,
    #[error("the proxy's name resolves to no address")]
    NoAddress,
    #[error("failed to generate a key for encrypted links")]
    Key(#[source] io::Error),
    #[error("failed to connect")]
    Connect(#[source] io::Error),
    #[error("connecting timed out after {0:?}")]
    ConnectTimeout(Duration),
    #[error("no welcome received within {0:?}")]
    WelcomeTimeout(Duration),
    #[error("connection lost before the welcome")]
    Lost(#[from] io::Error),
    #[error("invalid welcome frame")]
    Frame(#[from] FrameError),
    #[error("the welcome is not signed with the pool's secret")]
    Forged,
    #[error("the proxy chose unsupported protocol version {0}")]
    Incompatible(u16),
}

/// Connects to `proxy` and sends `hello`, advertising `direct` as the node's direct address. The
/// link is encrypted if `hello` has a fingerprint.
///
/// # Errors
///
/// Returns the error of the last address tried. Gives up after [`LOOKUP_TIMEOUT`] per name, plus
/// [`DIAL_TIMEOUT`].
pub(crate) async fn dial(
    proxy: &str,
    hello: Hello,
    direct: Option<SocketAddr>,
    secret: &Secret,
) -> Result<WelcomedConnection, DialError> {
    let limit = DIAL_TIMEOUT / proxy.split(',').count() as u32;
    let mut known = BTreeSet::new();
    let mut failure = None;
    // A name is resolved only when it is needed: DNS may have failed together with the last leader.
    for name in proxy.split(',') {
        let found = timeout(LOOKUP_TIMEOUT, infinicache_socket::resolve(name)).await;
        let found = found.map_err(|_| DialError::LookupTimeout);
        let mut addresses = match found.and_then(|it| it.map_err(DialError::Lookup)) {
            Ok(addresses) => addresses,
            Err(error) => {
                failure.get_or_insert(error);
                continue;
            }
        };
        addresses.retain(|it| known.len() < MAX_ADDRESSES && known.insert(*it));
        match dial_in_turn(&addresses, &hello, direct, secret, limit).await {
            Ok(dialled) => return Ok(dialled),
            Err(DialError::NoAddress) => {}
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.unwrap_or(DialError::NoAddress))
}

/// Tries each address in turn until one welcomes the node, within `limit`.
async fn dial_in_turn(
    addresses: &[SocketAddr],
    hello: &Hello,
    direct: Option<SocketAddr>,
    secret: &Secret,
    limit: Duration,
) -> Result<WelcomedConnection, DialError> {
    let end = clock::now() + limit;
    let mut failure = DialError::NoAddress;
    for (left, address) in (1..=addresses.len() as u32).rev().zip(addresses) {
        // Share the remaining time, so that an unresponsive address cannot use all of it.
        let limit = end.saturating_duration_since(clock::now()) / left;
        match dial_address(*address, hello, direct, secret, limit).await {
            Ok(dialled) => return Ok(dialled),
            Err(error) => {
                debug!(%address, %error, "handshake with proxy address failed");
                failure = error;
            }
        }
    }
    Err(failure)
}

/// Connects to one address and performs the handshake, within `limit`.
async fn dial_address(
    address: SocketAddr,
    hello: &Hello,
    direct: Option<SocketAddr>,
    secret: &Secret,
    limit: Duration,
) -> Result<WelcomedConnection, DialError> {
    let (connecting, welcoming) = (
        CONNECT_TIMEOUT.min(limit / 2),
        WELCOME_TIMEOUT.min(limit / 2),
    );
    let connected = infinicache_socket::connect_to(address, Keepalive::INTERNAL, &prepare);
    let stream = timeout(connecting, connected)
        .await
        .map_err(|_| DialError::ConnectTimeout(connecting))?
        .map_err(DialError::Connect)?;
    let direct = direct
        .map(|direct| advertised_address(direct, &stream))
        .transpose()?;
    let hello = Hello {
        direct: direct.map_or_else(String::new, |direct| direct.to_string()),
        ..hello.clone()
    };
    timeout(welcoming, handshake(stream, hello, secret))
        .await
        .map_err(|_| DialError::WelcomeTimeout(welcoming))?
}

async fn handshake(
    stream: Stream,
    hello: Hello,
    secret: &Secret,
) -> Result<WelcomedConnection, DialError> {
    let mut stream = start_link(stream, hello.fingerprint.is_some()).await?;
    let secret = secret.bound_to(stream.binding);
    let hello = hello.signed(&secret);
    let mut decoder = Decoder::new();
    let welcome = send_hello(&mut stream, &mut decoder, &hello).await?;
    if !welcome.is_genuine(&secret, &hello) {
        return Err(DialError::Forged);
    }
    if !Protocols::OURS.contains(welcome.protocol) {
        return Err(DialError::Incompatible(welcome.protocol));
    }
    Ok(WelcomedConnection {
        stream,
        decoder,
        welcome,
    })
}

/// Returns the address to advertise for `listener`. A wildcard IP is replaced with the local IP of
/// the connection to the proxy.
fn advertised_address(mut listener: SocketAddr, link: &Stream) -> io::Result<SocketAddr> {
    if listener.ip().is_unspecified() {
        listener.set_ip(link.local_addr()?.ip());
    }
    Ok(listener)
}

/// Connects to another node's direct address.
pub(crate) async fn connect(address: &str) -> io::Result<Stream> {
    infinicache_socket::connect(address, Keepalive::INTERNAL, prepare).await
}

/// Starts a link to a peer that will prove the pool's secret on it.
pub(crate) async fn start_link(stream: Stream, is_encrypted: bool) -> io::Result<LinkStream> {
    if is_encrypted {
        LinkStream::connect_unverified(stream).await
    } else {
        Ok(LinkStream::plain(stream))
    }
}

/// Sets the socket's buffer sizes. Must run before connecting, which fixes the TCP window scale.
fn prepare(socket: &TcpSocket) -> io::Result<()> {
    socket.set_send_buffer_size(SOCKET_BUFFER)?;
    socket.set_recv_buffer_size(SOCKET_BUFFER)
}

async fn send_hello(
    stream: &mut LinkStream,
    decoder: &mut Decoder,
    hello: &Hello,
) -> Result<Welcome, DialError> {
    let mut outbox = Outbox::new();
    outbox.push(hello.to_frame());
    stream.writer.write_all_buf(&mut outbox).await?;
    loop {
        if let Some(frame) = decoder.decode()? {
            return Ok(Welcome::from_frame(&frame)?);
        }
        if stream.reader.read_buf(&mut decoder.buffer()).await? == 0 {
            return Err(DialError::Lost(io::ErrorKind::UnexpectedEof.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use infinicache_wire::{InstanceId, MemberId, PROTOCOL_VERSION, RunId, UnknownFields};
    use tokio::net::TcpListener;

    use super::*;

    fn secret() -> Secret {
        Secret::new(b"a secret of the tests").unwrap()
    }

    fn hello(epoch: u64) -> Hello {
        Hello {
            protocols: Protocols::OURS,
            node: "n".into(),
            instance: InstanceId(1),
            session: "s".into(),
            pod: String::new(),
            host: String::new(),
            zone: String::new(),
            capacity: 0,
            memory: None,
            used: 0,
            direct: String::new(),
            epoch,
            run: RunId(1),
            removed: None,
            batches: false,
            later: UnknownFields::new(),
            proof: String::new(),
            fingerprint: None,
        }
    }

    /// The response of a fake proxy to a node's hello.
    enum Proxy {
        Refuses,
        Welcomes { epoch: u64 },
    }

    /// Starts a fake proxy that serves one connection, and returns its address.
    async fn spawn_proxy(proxy: Proxy) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut decoder = Decoder::new();
            let frame = loop {
                if let Some(frame) = decoder.decode().unwrap() {
                    break frame;
                }
                stream.read_buf(&mut decoder.buffer()).await.unwrap();
            };
            let hello = Hello::from_frame(&frame).unwrap();
            let Proxy::Welcomes { epoch } = proxy else {
                return;
            };
            let welcome = Welcome {
                protocol: PROTOCOL_VERSION,
                member: MemberId(1),
                epoch,
                run: RunId(1),
                lease_ms: 5000,
                fresh: false,
                later: UnknownFields::new(),
                proof: String::new(),
                encrypt_links: Default::default(),
            };
            let mut outbox = Outbox::new();
            outbox.push(welcome.signed(&secret(), &hello).to_frame());
            stream.write_all_buf(&mut outbox).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn failed_addresses_are_skipped() {
        // Bound but not listening: connections are refused, and no other test can take the port.
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addresses = [
            closed.local_addr().unwrap(),
            spawn_proxy(Proxy::Refuses).await,
            spawn_proxy(Proxy::Welcomes { epoch: 7 }).await,
        ];
        let dialled = dial_in_turn(&addresses, &hello(7), None, &secret(), DIAL_TIMEOUT).await;
        assert_eq!(
            dialled
                .expect("the last address should succeed")
                .welcome
                .epoch,
            7
        );
    }

    #[tokio::test]
    async fn last_error_is_returned_if_all_addresses_fail() {
        let other = spawn_proxy(Proxy::Refuses).await;
        let refused = dial_in_turn(&[other], &hello(7), None, &secret(), DIAL_TIMEOUT).await;
        assert!(matches!(refused, Err(DialError::Lost(_))));
        let nowhere = dial_in_turn(&[], &hello(7), None, &secret(), DIAL_TIMEOUT).await;
        assert!(matches!(nowhere, Err(DialError::NoAddress)));
    }

    #[tokio::test]
    async fn unresponsive_address_leaves_time_for_the_next() {
        // The kernel accepts the connection into the backlog, but nothing reads from it.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [
            silent.local_addr().unwrap(),
            spawn_proxy(Proxy::Welcomes { epoch: 7 }).await,
        ];
        let dialled = dial_in_turn(&addresses, &hello(7), None, &secret(), DIAL_TIMEOUT).await;
        assert!(dialled.is_ok());
    }
}
