//! A test server and a minimal RESP2 client.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use bytes::{Bytes, BytesMut};
use infinicache_daemon::exposition;
use infinicache_engine::WriteOptions;
use infinicache_socket::{
    Keepalive, client_listener::ClientListener, local::LocalPort, tls::TlsServer,
};
use infinicache_wire::Version;
use prometheus_client::registry::Registry;
use redis_protocol::resp2::{decode::decode_bytes_mut, types::BytesFrame};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, ToSocketAddrs},
};
use tokio_util::sync::CancellationToken;

use crate::{
    acl::accounts::Accounts,
    fixture::{Sizes, TestCache, eventually},
    server::Server,
    session::ServerContext,
    settings::{ServerConfig, ServerSettings},
};

/// A running server with its own cache and node.
pub(crate) struct Running {
    pub(crate) cache: TestCache,
    pub(crate) state: Arc<ServerContext>,
    registry: Registry,
    pub(crate) address: SocketAddr,
    pub(crate) shutdown: CancellationToken,
    pub(crate) ended: tokio::task::JoinHandle<()>,
}

impl Running {
    pub(crate) async fn start() -> Self {
        Self::start_with(ServerConfig::default()).await
    }

    pub(crate) async fn start_with(config: ServerConfig) -> Self {
        Self::with_accounts(Accounts::default(), config).await
    }

    pub(crate) async fn with_accounts(accounts: Accounts, config: ServerConfig) -> Self {
        Self::with_tls(None, accounts, config).await
    }

    /// Starts a server that uses TLS if `tls` is set.
    pub(crate) async fn with_tls(
        tls: Option<Arc<TlsServer>>,
        accounts: Accounts,
        config: ServerConfig,
    ) -> Self {
        let configure = |it| ClientListener { tls, ..it };
        Self::with_listener(configure, accounts, config).await
    }

    /// Starts a server whose listener is customized by `configure`.
    pub(crate) async fn with_listener(
        configure: impl FnOnce(ClientListener) -> ClientListener,
        accounts: Accounts,
        config: ServerConfig,
    ) -> Self {
        let cache = TestCache::start(Sizes::default()).await;
        Self::launch(cache, configure, accounts, config).await
    }

    /// Starts a server whose cache has these sizes.
    pub(crate) async fn with_sizes(sizes: Sizes) -> Self {
        Self::with_cache(TestCache::start(sizes).await).await
    }

    /// Starts a server whose cache is empty and has recovered from a previous leader. Only such a
    /// cache can determine whether a command that a front retries has already run.
    pub(crate) async fn after_failover() -> Self {
        let mut cache = TestCache::start(Sizes::default()).await;
        let stored = cache
            .keyspace
            .put(b"k", "v".into(), WriteOptions::default());
        stored.await.unwrap();
        cache.keyspace.delete(b"k").await.unwrap();
        cache.fail_over().await;
        Self::with_cache(cache).await
    }

    async fn with_cache(cache: TestCache) -> Self {
        Self::launch(cache, |it| it, Accounts::default(), ServerConfig::default()).await
    }

    /// Returns the version of the latest commit.
    pub(crate) fn committed(&self) -> Version {
        self.cache.keyspace.last_commit().unwrap()
    }

    async fn launch(
        cache: TestCache,
        configure: impl FnOnce(ClientListener) -> ClientListener,
        accounts: Accounts,
        config: ServerConfig,
    ) -> Self {
        let listener =
            infinicache_socket::listen((Ipv4Addr::LOCALHOST, 0).into(), Keepalive::INTERNAL);
        let listener = listener.await.unwrap();
        let address = listener.local_addr().unwrap();
        let listeners = vec![configure(Arc::new(listener).into())];
        let settings = ServerSettings {
            config,
            accounts,
            ..cache.server_settings()
        };
        let mut registry = Registry::default();
        settings.metrics.register(&mut registry);
        let server = Server::new(cache.cache.clone(), settings);
        let shutdown = CancellationToken::new();
        let stop = shutdown.clone().cancelled_owned();
        let local = LocalPort::default().listen();
        Self {
            cache,
            state: server.state.clone(),
            registry,
            address,
            shutdown,
            ended: tokio::spawn(server.serve(listeners, local, Box::pin(stop), Box::pin(async {}))),
        }
    }

    /// Returns the value of a metric series, or 0 if it does not exist yet.
    pub(crate) fn metric(&self, series: &str) -> u64 {
        let text = exposition::text(&self.registry);
        let mut lines = text.lines();
        let value = lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        value.map_or(0, |value| value.parse().unwrap())
    }

    /// Returns how many connections the server has closed for `reason`.
    pub(crate) fn closed(&self, reason: &str) -> u64 {
        self.metric(&format!("connections_closed_total{{reason=\"{reason}\"}}"))
    }

    /// Returns how many calls of `command` had `result`, which is `ok` or `error`.
    pub(crate) fn calls(&self, command: &str, result: &str) -> u64 {
        self.metric(&format!(
            "commands_total{{command=\"{command}\",result=\"{result}\"}}"
        ))
    }

    /// Returns how many calls of `command` had a value in the size class `size`.
    pub(crate) fn calls_of_size(&self, command: &str, size: &str) -> u64 {
        let labels = format!("command=\"{command}\",size=\"{size}\"");
        self.metric(&format!("command_duration_seconds_count{{{labels}}}"))
    }

    /// Returns how many commands event loops have answered.
    pub(crate) fn event_loop_replies(&self) -> u64 {
        self.state.event_loop_replies.load(Relaxed)
    }

    /// Waits until the server has closed all connections, and thus counted their commands.
    pub(crate) async fn until_no_clients(&self) {
        eventually("all clients have disconnected", || {
            self.metric("connections") == 0
        })
        .await;
    }

    pub(crate) async fn connect(&self) -> Peer {
        Peer::connect(self.address).await
    }
}

/// A client connection that sends raw bytes and decodes RESP2 replies.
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

    /// Sends `bytes`, and returns whether the write succeeded.
    pub(crate) async fn try_send(&mut self, bytes: &[u8]) -> bool {
        self.socket.write_all(bytes).await.is_ok()
    }

    /// Returns the next reply, or `None` if the server closed the connection.
    pub(crate) async fn reply(&mut self) -> Option<BytesFrame> {
        loop {
            if let Some((frame, ..)) = decode_bytes_mut(&mut self.received).unwrap() {
                return Some(frame);
            }
            // Treat a connection reset like a normal close.
            match self.socket.read_buf(&mut self.received).await {
                Ok(1..) => {}
                _ => return None,
            }
        }
    }

    /// Waits for the first bytes of the next reply.
    pub(crate) async fn until_reply_starts(&mut self) {
        self.socket.read_buf(&mut self.received).await.unwrap();
    }

    /// Splits `line` at spaces, sends it as a command, and returns the reply.
    pub(crate) async fn ask(&mut self, line: &str) -> BytesFrame {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        self.ask_args(&args).await
    }

    /// Sends a command that sets up a test, and panics if it fails.
    pub(crate) async fn prepare(&mut self, line: &str) {
        let reply = self.ask(line).await;
        assert!(!matches!(reply, BytesFrame::Error(_)), "{line}: {reply:?}");
    }

    pub(crate) async fn ask_args(&mut self, args: &[&[u8]]) -> BytesFrame {
        let request = request(args);
        // Writing before reading cannot deadlock: no large reply is due during the request.
        self.send(&request).await;
        self.reply().await.expect("the server should reply")
    }

    /// Shuts down the write half, and returns all that the server sends until it closes.
    pub(crate) async fn shutdown_and_read(mut self) -> Vec<u8> {
        let _ = self.socket.shutdown().await;
        let mut rest = self.received.to_vec();
        let _ = self.socket.read_to_end(&mut rest).await;
        rest
    }

    /// Sends `QUIT`, and waits for the server to close the connection.
    pub(crate) async fn until_closed_after_quit(mut self) {
        self.prepare("QUIT").await;
        assert_eq!(self.reply().await, None);
    }

    /// Returns all that the server sends until it closes. Keeps the write half open.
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

/// Asserts that `reply` is the `TTL` of a key that was set to expire in `seconds` after `since`.
#[track_caller]
pub(crate) fn assert_ttl(reply: &BytesFrame, seconds: i64, since: Instant) {
    // `TTL` rounds to the nearest second.
    let least = seconds - since.elapsed().as_secs_f64().ceil() as i64;
    assert!(
        matches!(reply, BytesFrame::Integer(left) if (least..=seconds).contains(left)),
        "expected a TTL from {least} to {seconds}, got {reply:?}"
    );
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
