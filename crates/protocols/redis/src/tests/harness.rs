//! A server, and a client that sees bytes.

use std::{future::Future, net::Ipv4Addr, sync::Arc};

use bytes::{Bytes, BytesMut};
use infinicache_connection::ConnectionParts;
use infinicache_socket::{
    Keepalive,
    client_listener::ClientListener,
    maybe_tls::{MaybeTlsReader, MaybeTlsWriter},
    tls::TlsServer,
};
use infinicache_wire::Secret;
use redis_protocol::resp2::{decode::decode_bytes_mut, types::BytesFrame};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, ToSocketAddrs},
};
use tokio_util::sync::CancellationToken;

use crate::{
    ServerContext,
    acl::accounts::Accounts,
    fake::{FakeObserver, FakeStore},
    server,
    server::{ServerConfig, TakeOver},
};

/// The secret of its pool.
pub(crate) const SECRET: &[u8] = b"the secret of the pool";

/// A server over a store in memory.
pub(crate) struct Running {
    pub(crate) store: FakeStore,
    pub(crate) observer: Arc<FakeObserver>,
    pub(crate) address: std::net::SocketAddr,
    pub(crate) shutdown: CancellationToken,
    pub(crate) ended: tokio::task::JoinHandle<()>,
}

impl Running {
    pub(crate) async fn start() -> Self {
        Self::start_with(ServerConfig::default()).await
    }

    pub(crate) async fn start_with(config: ServerConfig) -> Self {
        Self::guarded_by(Accounts::default(), config).await
    }

    pub(crate) async fn guarded_by(accounts: Accounts, config: ServerConfig) -> Self {
        Self::behind(None, accounts, config).await
    }

    /// The same under TLS.
    pub(crate) async fn behind(
        tls: Option<Arc<TlsServer>>,
        accounts: Accounts,
        config: ServerConfig,
    ) -> Self {
        let entrance = |it| ClientListener { tls, ..it };
        Self::entered_by(entrance, accounts, config).await
    }

    /// The same with a port like this.
    pub(crate) async fn entered_by(
        entrance: impl FnOnce(ClientListener) -> ClientListener,
        accounts: Accounts,
        config: ServerConfig,
    ) -> Self {
        let (store, observer) = (FakeStore::default(), Arc::new(FakeObserver::default()));
        let state = ServerContext::new(store.clone(), observer.clone());
        let state = state.trusting(Secret::new(SECRET).unwrap());
        let state = Arc::new(state.guarded_by(accounts, None));
        let listener =
            infinicache_socket::listen((Ipv4Addr::LOCALHOST, 0).into(), Keepalive::INTERNAL);
        let listener = listener.await.unwrap();
        let address = listener.local_addr().unwrap();
        let entrances = vec![entrance(Arc::new(listener).into())];
        let shutdown = CancellationToken::new();
        let stop = shutdown.clone().cancelled_owned();
        let ended = tokio::spawn(server::serve(
            entrances,
            state,
            NoTakeOver,
            config,
            infinicache_connection::Shedder::default(),
            stop,
            async {},
        ));
        Self {
            store,
            observer,
            address,
            shutdown,
            ended,
        }
    }

    pub(crate) async fn connect(&self) -> Peer {
        Peer::connect(self.address).await
    }
}

#[derive(Clone)]
struct NoTakeOver;

impl TakeOver for NoTakeOver {
    fn take_over(
        self,
        _: ConnectionParts<MaybeTlsReader, MaybeTlsWriter>,
        _: CancellationToken,
    ) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
}

/// A client.
pub(crate) struct Peer {
    socket: TcpStream,
    received: BytesMut,
}

impl Peer {
    pub(crate) async fn connect(address: impl ToSocketAddrs) -> Self {
        let socket = TcpStream::connect(address).await.unwrap();
        Self {
            socket,
            received: BytesMut::new(),
        }
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).await.unwrap();
    }

    /// Whether the server still takes what is sent.
    pub(crate) async fn try_send(&mut self, bytes: &[u8]) -> bool {
        self.socket.write_all(bytes).await.is_ok()
    }

    /// The next reply; `None` if the server closed instead.
    pub(crate) async fn reply(&mut self) -> Option<BytesFrame> {
        loop {
            if let Some((frame, ..)) = decode_bytes_mut(&mut self.received).unwrap() {
                return Some(frame);
            }
            // A reset is how some servers close.
            match self.socket.read_buf(&mut self.received).await {
                Ok(1..) => {}
                _ => return None,
            }
        }
    }

    /// Waits until a part of the next reply has come.
    pub(crate) async fn begun_reply(&mut self) {
        self.socket.read_buf(&mut self.received).await.unwrap();
    }

    /// Sends words that have no spaces, and gives the reply.
    pub(crate) async fn ask(&mut self, line: &str) -> BytesFrame {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        self.ask_args(&args).await
    }

    pub(crate) async fn ask_args(&mut self, args: &[&[u8]]) -> BytesFrame {
        let request = request(args);
        // While a large request is sent, nothing is expected to come.
        self.send(&request).await;
        self.reply().await.expect("a reply")
    }

    /// All that the server sends until it closes.
    pub(crate) async fn rest(mut self) -> Vec<u8> {
        let _ = self.socket.shutdown().await;
        let mut rest = self.received.to_vec();
        let _ = self.socket.read_to_end(&mut rest).await;
        rest
    }

    /// Has the server close the connection; all that was asked on it is reported then.
    pub(crate) async fn until_closed_after_quit(mut self) {
        self.ask("QUIT").await;
        assert_eq!(self.reply().await, None);
    }

    /// What the server sends until it closes, though this end stays open.
    pub(crate) async fn until_closed(mut self) -> Vec<u8> {
        let mut rest = self.received.to_vec();
        let _ = self.socket.read_to_end(&mut rest).await;
        rest
    }
}

pub(crate) fn request(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        bytes.extend_from_slice(arg);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

pub(crate) fn bulk(value: impl Into<Vec<u8>>) -> BytesFrame {
    BytesFrame::BulkString(Bytes::from(value.into()))
}

pub(crate) fn simple(text: &'static str) -> BytesFrame {
    BytesFrame::SimpleString(text.into())
}

pub(crate) fn error(text: &'static str) -> BytesFrame {
    BytesFrame::Error(text.into())
}
