//! Accepts connections on the port of a cache that can hibernate, and enforces connection limits.

use std::{fmt, sync::Arc};

use infinicache_host::{task, watch};
use infinicache_socket::{Listener, Stream, accept};
use tokio::{
    io::AsyncWriteExt,
    sync::{OwnedSemaphorePermit, Semaphore},
};
use tracing::debug;

use crate::{
    http_request::HttpApi,
    login::Login,
    metrics::DoormanMetrics,
    sleeper::{Sleeper, Waking},
    visit::{CONCURRENT_JOINS, FULL, Host},
};

/// The default connection limit of all doors together.
const ALL: u32 = 4096;

/// The default connection limit of one door, which leaves capacity for other caches.
const EACH: u32 = 2048;

/// The limit on concurrent wakes. A host that starts too many caches starts none in time.
const WAKES: usize = 8;

/// The limits and metrics that all doors of a process share.
#[derive(Clone, Debug)]
pub struct Lobby {
    all: ConnectionLimit,
    each: u32,
    wakes: Arc<Semaphore>,
    /// The connection metrics.
    pub metrics: Arc<DoormanMetrics>,
}

impl Default for Lobby {
    fn default() -> Self {
        Self::new(ALL, EACH)
    }
}

impl Lobby {
    /// Creates a lobby for `all` connections in total, of which `each` may be at one door.
    pub fn new(all: u32, each: u32) -> Self {
        Self {
            all: ConnectionLimit::new(all),
            each,
            wakes: Arc::new(Semaphore::new(WAKES)),
            metrics: Arc::default(),
        }
    }

    /// Waits until all connections have closed.
    pub async fn drained(&self) {
        // The semaphore is never closed.
        let _ = self.all.free.acquire_many(self.all.limit).await;
    }
}

/// A limit on connections.
#[derive(Clone, Debug)]
struct ConnectionLimit {
    limit: u32,
    free: Arc<Semaphore>,
}

impl ConnectionLimit {
    fn new(limit: u32) -> Self {
        let free = Arc::new(Semaphore::new(limit as usize));
        Self { limit, free }
    }

    fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        self.free.clone().try_acquire_owned().ok()
    }

    fn is_crowded(&self) -> bool {
        self.free.available_permits() < self.limit as usize / 2
    }
}

/// The doorman's port for one cache. Clones share the same state.
#[derive(Clone)]
pub struct Door {
    lobby: Lobby,
    own: ConnectionLimit,
    host: Arc<Host>,
    /// The API of an HTTP port, or `None` for a Redis port.
    api: Option<HttpApi>,
}

impl fmt::Debug for Door {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Door").finish_non_exhaustive()
    }
}

impl Door {
    /// Creates a Redis door for the cache that `sleeper` wakes.
    pub fn new(sleeper: Arc<dyn Sleeper>, login: Login, lobby: &Lobby) -> Self {
        let host = Host {
            login: watch::Sender::new(login),
            waking: Waking::new(sleeper, lobby.wakes.clone()),
            joining: Semaphore::new(CONCURRENT_JOINS),
            metrics: lobby.metrics.clone(),
        };
        Self {
            lobby: lobby.clone(),
            own: ConnectionLimit::new(lobby.each),
            host: Arc::new(host),
            api: None,
        }
    }

    /// Creates a door for HTTP and HTTPS clients of the cache that `sleeper` wakes.
    pub fn http(sleeper: Arc<dyn Sleeper>, api: HttpApi, lobby: &Lobby) -> Self {
        Self {
            api: Some(api),
            ..Self::new(sleeper, Login::Elsewhere, lobby)
        }
    }

    /// Changes the login for connections that arrive from now on.
    pub fn set_login(&self, login: Login) {
        self.host.login.send_replace(login);
    }

    /// Accepts connections until cancelled. Accepted connections are still served afterwards.
    pub async fn open(&self, listener: &Listener) {
        loop {
            let (stream, _) = accept(listener).await;
            self.admit(stream);
        }
    }

    fn admit(&self, mut stream: Stream) {
        let (own, all) = (self.own.clone(), self.lobby.all.clone());
        let permits = own.try_acquire().zip(all.try_acquire());
        let (host, api) = (self.host.clone(), self.api);
        task::spawn(async move {
            let Some(_permits) = permits else {
                host.metrics.refused.inc();
                let error = match api {
                    Some(api) => api.unavailable("too many connections", true),
                    None if host.login.borrow() == Login::Tls => return,
                    None => FULL.to_vec(),
                };
                // The error fits in the socket buffer, and a failed write does not matter.
                let _ = stream.write_all(&error).await;
                return;
            };
            host.metrics.connections.inc();
            let is_crowded = || own.is_crowded() || all.is_crowded();
            let served = match api {
                Some(api) => host.serve_http(stream, api, is_crowded).await,
                None => host.serve(stream, is_crowded).await,
            };
            if let Err(error) = served {
                debug!(%error, "connection failed");
            }
            host.metrics.connections.dec();
        });
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, net::SocketAddr, time::Duration};

    use futures_util::future::BoxFuture;
    use infinicache_socket::{Keepalive, listen};
    use tokio::{io::AsyncReadExt, net::TcpStream, time};

    use super::*;
    use crate::splice::IDLE_TIMEOUT;

    /// A cache whose proxy is at this address, or that never wakes if it is `None`.
    struct Fixed(Option<SocketAddr>);

    impl Sleeper for Fixed {
        fn wake(&self) -> BoxFuture<'_, anyhow::Result<SocketAddr>> {
            Box::pin(async {
                match self.0 {
                    Some(address) => Ok(address),
                    None => pending().await,
                }
            })
        }
    }

    async fn bind() -> (Listener, SocketAddr) {
        let listener = listen(([127, 0, 0, 1], 0).into(), Keepalive::INTERNAL).await;
        let listener = listener.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    async fn open(proxy: Option<SocketAddr>, login: Login, limit: u32) -> SocketAddr {
        let (listener, address) = bind().await;
        let door = Door::new(Arc::new(Fixed(proxy)), login, &Lobby::new(limit, limit));
        task::spawn(async move { door.open(&listener).await });
        address
    }

    async fn send(door: SocketAddr, bytes: &[u8]) -> TcpStream {
        let mut client = TcpStream::connect(door).await.unwrap();
        client.write_all(bytes).await.unwrap();
        client
    }

    async fn rest(client: &mut TcpStream) -> String {
        let mut text = String::new();
        client.read_to_string(&mut text).await.unwrap();
        text
    }

    async fn answer_ping(proxy: &Listener) -> Stream {
        let (mut upstream, _) = accept(proxy).await;
        upstream.read_exact(&mut [0; 6]).await.unwrap();
        upstream.write_all(b"+PONG\r\n").await.unwrap();
        upstream
    }

    async fn skip(time: Duration) {
        time::pause();
        time::sleep(time).await;
        time::resume();
    }

    #[tokio::test]
    async fn clients_are_held_up_to_the_limit_and_timeout() {
        let door = open(None, Login::Open, 1).await;
        let mut held = send(door, b"PING\r\nGET a\r\n").await;
        held.read_exact(&mut [0; 7]).await.unwrap();
        assert_eq!(rest(&mut send(door, b"").await).await.as_bytes(), FULL);
        skip(Duration::from_secs(31)).await;
        assert!(rest(&mut held).await.starts_with("-LOADING"));
    }

    #[tokio::test]
    async fn idle_subscriber_stays_connected_unless_crowded() {
        for (limit, expected) in [(100, "message"), (2, "")] {
            let (proxy, address) = bind().await;
            let door = open(Some(address), Login::Open, limit).await;
            let mut joined = Vec::new();
            for _ in 0..2 {
                let client = send(door, b"SUBSCRIBE a\r\n").await;
                let mut upstream = answer_ping(&proxy).await;
                upstream.read_exact(&mut [0; 13]).await.unwrap();
                joined.push((client, upstream));
            }
            skip(IDLE_TIMEOUT * 3).await;
            let mut received = Vec::new();
            for (mut client, mut upstream) in joined {
                // Fails if the doorman has closed the connection.
                let _ = upstream.write_all(b"message").await;
                drop(upstream);
                received.push(rest(&mut client).await);
            }
            assert_eq!(received.iter().min().unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn slow_commands_do_not_block_other_held_clients() {
        let (proxy, address) = bind().await;
        let door = open(Some(address), Login::Open, 1000).await;
        let (mut clients, mut upstreams) = (Vec::new(), Vec::new());
        for _ in 0..=CONCURRENT_JOINS {
            clients.push(send(door, b"GET a\r\n").await);
            let accepted = time::timeout(IDLE_TIMEOUT / 2, answer_ping(&proxy)).await;
            upstreams.push(accepted.expect("every client gets its turn"));
        }
    }

    #[tokio::test]
    async fn tls_door_forwards_only_handshakes() {
        let (proxy, address) = bind().await;
        let door = open(Some(address), Login::Tls, 10).await;
        assert_eq!(rest(&mut send(door, b"*").await).await, "");
        let _client = send(door, b"\x16\x03\x01").await;
        let mut received = [0; 3];
        let (mut upstream, _) = accept(&proxy).await;
        upstream.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"\x16\x03\x01");
    }

    /// A cache that never wakes, and reports each attempt.
    struct Stuck(Semaphore);

    impl Sleeper for Stuck {
        fn wake(&self) -> BoxFuture<'_, anyhow::Result<SocketAddr>> {
            self.0.add_permits(1);
            Box::pin(pending())
        }
    }

    async fn open_http(sleeper: Arc<dyn Sleeper>, api: HttpApi, limit: u32) -> SocketAddr {
        let (listener, address) = bind().await;
        let door = Door::http(sleeper, api, &Lobby::new(limit, limit));
        task::spawn(async move { door.open(&listener).await });
        address
    }

    #[tokio::test]
    async fn only_http_requests_wake_the_cache() {
        let cache = Arc::new(Stuck(Semaphore::new(0)));
        let door = open_http(cache.clone(), HttpApi::S3, 10).await;
        for (input, expected) in [
            ("", None),
            ("GET /a/b HTTP/1.1\r\nHost", None),
            ("GET /healthz HTTP/1.1\r\n\r\n", Some("200")),
            ("*1\r\n$4\r\nPING\r\n", Some("400")),
        ] {
            let mut client = send(door, input.as_bytes()).await;
            client.shutdown().await.unwrap();
            assert_eq!(rest(&mut client).await.split(' ').nth(1), expected);
        }
        assert_eq!(cache.0.available_permits(), 0);
    }

    #[tokio::test]
    async fn http_clients_get_503_at_the_limit_and_timeout() {
        let hub = "HEAD /a HTTP/1.1\r\nUser-Agent: unknown/None; hf_hub/2.8.0";
        for (api, head, start, end) in [
            (HttpApi::S3, "GET /a/b HTTP/1.1", "503", "</Error>"),
            (HttpApi::S3, "HEAD /a/b HTTP/1.1", "503", "\r\n\r\n"),
            (HttpApi::Mirror, "GET /v2/ HTTP/1.1", "503", "}]}"),
            (HttpApi::Mirror, hub, "100", "close\r\n\r\n"),
        ] {
            let cache = Arc::new(Stuck(Semaphore::new(0)));
            let door = open_http(cache.clone(), api, 1).await;
            let mut held = send(door, format!("{head}\r\n\r\n").as_bytes()).await;
            cache.0.acquire().await.unwrap().forget();
            let refusal = rest(&mut send(door, b"").await).await;
            assert!(refusal.starts_with("HTTP/1.1 503"), "{refusal}");
            skip(Duration::from_secs(26)).await;
            let response = rest(&mut held).await;
            assert_eq!(response.split(' ').nth(1), Some(start), "{response}");
            assert!(response.contains("HTTP/1.1 503") && response.ends_with(end));
        }
    }

    /// A cache that wakes after 19 s, and reports each attempt.
    struct Slow(Semaphore, SocketAddr);

    impl Sleeper for Slow {
        fn wake(&self) -> BoxFuture<'_, anyhow::Result<SocketAddr>> {
            Box::pin(async {
                self.0.add_permits(1);
                time::sleep(Duration::from_secs(19)).await;
                Ok(self.1)
            })
        }
    }

    #[tokio::test]
    async fn registry_requests_share_one_timeout() {
        let (proxy, address) = bind().await;
        let cache = Arc::new(Slow(Semaphore::new(0), address));
        let door = open_http(cache.clone(), HttpApi::Mirror, 10).await;
        let request = b"GET /v2/ HTTP/1.1\r\n\r\n";
        let _first = send(door, request).await;
        cache.0.acquire().await.unwrap().forget();
        skip(Duration::from_secs(10)).await;
        let mut second = send(door, request).await;
        tokio::select! {
            response = rest(&mut second) => assert!(response.starts_with("HTTP/1.1 503")),
            _ = accept(&proxy) => panic!("the second request was held until the cache woke"),
        }
    }

    #[tokio::test]
    async fn http_door_forwards_requests_and_handshakes() {
        let (proxy, address) = bind().await;
        let door = open_http(Arc::new(Fixed(Some(address))), HttpApi::S3, 10).await;
        for (sent, expected) in [
            ("\x16\x03\x01", "\x16\x03\x01"),
            (
                "PUT /a/b HTTP/1.1\r\n\r\nbody",
                "PUT /a/b HTTP/1.1\r\nconnection: close\r\n\r\nbody",
            ),
        ] {
            let mut client = send(door, sent.as_bytes()).await;
            let (mut upstream, _) = accept(&proxy).await;
            let mut received = vec![0; expected.len()];
            upstream.read_exact(&mut received).await.unwrap();
            assert_eq!(received, expected.as_bytes());
            upstream.write_all(b"reply").await.unwrap();
            drop(upstream);
            assert_eq!(rest(&mut client).await, "reply");
        }
    }
}
