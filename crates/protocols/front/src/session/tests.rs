//! A client whose proxy is lost, and another one that goes on with it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use infinicache_connection::Timeouts;
use infinicache_engine::Budget;
use infinicache_remote::{Address, ProxyOptions};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time::timeout,
};

use super::*;
use crate::counters::Counters;

/// How long anything may take that is expected to happen.
const SOON: Duration = Duration::from_secs(30);

/// Where fronts dial.
struct FakeProxy(TcpListener);

/// One connection of a front.
struct Served(TcpStream);

impl FakeProxy {
    async fn start() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    /// The next connection, on which a front begins to speak for the client.
    async fn accept(&self, run: &str) -> Served {
        let (stream, _) = timeout(SOON, self.0.accept()).await.unwrap().unwrap();
        let mut served = Served(stream);
        served.hears("10.0.0.1:7").await;
        served.says(&format!("+{run}\r\n")).await;
        served
    }

    /// The same for the next connection that is no probe: that may end at any time, and begins no session.
    async fn session_of(&self, run: &str) -> Served {
        loop {
            let (mut stream, _) = timeout(SOON, self.0.accept()).await.unwrap().unwrap();
            let _ = stream.read(&mut [0; 256]).await;
            let _ = stream.write_all(format!("+{run}\r\n").as_bytes()).await;
            if stream.peek(&mut [0]).await.unwrap_or(0) > 0 {
                return Served(stream);
            }
        }
    }
}

impl Served {
    /// Reads until the front has sent what ends like this; all words that it sent.
    async fn hears(&mut self, end: &str) -> String {
        let (mut heard, end) = (Vec::new(), format!("{end}\r\n"));
        while !heard.ends_with(end.as_bytes()) {
            let read = timeout(SOON, self.0.read_buf(&mut heard)).await.unwrap();
            let text = String::from_utf8_lossy(&heard).into_owned();
            assert_ne!(read.unwrap(), 0, "closed after {text:?}, before {end:?}");
        }
        let text = String::from_utf8(heard).unwrap();
        let words = text
            .split("\r\n")
            .filter(|line| !line.starts_with(['*', '$']));
        words.collect::<Vec<_>>().join(" ").trim_end().to_owned()
    }

    async fn says(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
    }
}

fn address(proxy: SocketAddr) -> Address {
    proxy.to_string().parse().unwrap()
}

fn reach(address: Address) -> Proxy {
    let options = ProxyOptions {
        login: None,
        connections: 1,
        links: 1,
        is_direct: false,
        deadline: SOON,
        longest_pause: Duration::from_millis(50),
        secret: None,
    };
    Proxy::new(address, &options, None, Budget::new(1 << 20))
}

/// A client of a front.
struct Client {
    socket: DuplexStream,
    counters: Arc<Counters>,
    serving: JoinHandle<Result<(), SessionError>>,
}

impl Client {
    /// Connects through a front to a proxy, for which it waits so long.
    fn connect(proxy: SocketAddr, failover_wait: Duration) -> Self {
        Self::connect_as(None, proxy, failover_wait)
    }

    /// The same with a certificate that names a user, if it does.
    fn connect_as(user: Option<String>, proxy: SocketAddr, failover_wait: Duration) -> Self {
        let leader = watch::channel(Some(reach(address(proxy)))).1;
        Self::connect_by(leader.into(), user, failover_wait)
    }

    /// The same through a front that knows of leaders in its own way.
    fn connect_by(leader: LeadingProxy, user: Option<String>, failover_wait: Duration) -> Self {
        let (socket, served) = duplex(1 << 20);
        let options = FrontOptions {
            failover_wait,
            ..FrontOptions::default()
        };
        let counters = options.counters.clone();
        let serving = tokio::spawn(async move {
            let (reader, writer) = split(served);
            let timeouts = Timeouts {
                stall: SOON,
                idle: None,
            };
            let connection = Connection::new(reader, writer, timeouts);
            let draining = CancellationToken::new();
            let client = Caller {
                peer: "10.0.0.1:7".into(),
                local: ([127, 0, 0, 1], 6379).into(),
                leader_tls_port: None,
                user,
            };
            serve(connection, &client, leader, &options, draining).await
        });
        Self {
            socket,
            counters,
            serving,
        }
    }

    async fn asks(&mut self, text: &str) {
        self.socket.write_all(text.as_bytes()).await.unwrap();
    }

    /// The next bytes are these.
    async fn hears(&mut self, expected: &str) {
        let mut heard = vec![0; expected.len()];
        let reading = timeout(SOON, self.socket.read_exact(&mut heard)).await;
        reading.unwrap().unwrap();
        assert_eq!(String::from_utf8(heard).unwrap(), expected);
    }

    /// The rest until the front closes the connection, and why it did.
    async fn ended(mut self) -> (String, Result<(), SessionError>) {
        let mut rest = String::new();
        let reading = timeout(SOON, self.socket.read_to_string(&mut rest)).await;
        reading.unwrap().unwrap();
        drop(self.socket);
        (rest, self.serving.await.unwrap())
    }
}

#[tokio::test]
async fn what_a_proxy_did_not_answer_the_next_one_is_sent_with_the_last_commit_before() {
    let proxy = FakeProxy::start().await;
    let mut client = Client::connect(proxy.address(), SOON);
    let mut first = proxy.accept("one").await;
    first
        .says("@known\r\n@at 1-5\r\n@session 10\r\nSELECT 3\r\n\r\n@+0\r\n")
        .await;
    first.hears("IC.BEGIN").await;
    client.asks("SET a 1\r\nGET b\r\nGET c\r\n").await;
    first.hears("c").await;
    // The second answer is not whole, nor marked.
    first.says("+OK\r\n@+1\r\n$3\r\nol").await;
    client.hears("+OK\r\n").await;
    drop(first);

    let mut second = proxy.accept("two").await;
    let heard = second.hears("c").await;
    assert_eq!(
        heard,
        "SELECT 3 IC.AHEAD 1 GET c IC.BEGIN IC.AGAIN 1-5 GET b IC.AGAIN 1-5 GET c"
    );
    second.says("@+0\r\n$3\r\nnew\r\n$-1\r\n@+2\r\n").await;
    client.hears("$3\r\nnew\r\n$-1\r\n").await;
    client.asks("PING\r\n").await;
    assert_eq!(second.hears("PING").await, "PING");
    second.says("+PONG\r\n@+1\r\n@end\r\n").await;
    assert!(matches!(client.ended().await, (rest, Ok(())) if rest == "+PONG\r\n"));
}

#[tokio::test]
async fn what_a_proxy_says_that_it_has_not_begun_is_sent_as_if_for_the_first_time() {
    let proxy = FakeProxy::start().await;
    let mut client = Client::connect(proxy.address(), SOON);
    let mut first = proxy.accept("one").await;
    client.asks("INCR a\r\n").await;
    first.hears("a").await;
    first.says("@away\r\n").await;
    // It may be the same, which has found that it leads after all.
    let mut second = proxy.accept("one").await;
    assert_eq!(second.hears("a").await, "IC.BEGIN INCR a");
    second.says(":1\r\n@+1\r\n").await;
    client.hears(":1\r\n").await;
    assert_eq!(client.counters.moved.get(), 1);
}

#[tokio::test]
async fn the_proxy_hears_whom_the_certificate_of_a_client_names() {
    let proxy = FakeProxy::start().await;
    let _client = Client::connect_as(Some("ann".into()), proxy.address(), SOON);
    let mut served = proxy.accept("one").await;
    assert_eq!(
        served.hears("IC.BEGIN").await,
        "IC.CERTIFICATE ann IC.BEGIN"
    );
}

#[tokio::test]
async fn a_connection_that_a_living_proxy_has_closed_is_closed_here() {
    let proxy = FakeProxy::start().await;
    let mut client = Client::connect(proxy.address(), SOON);
    let mut first = proxy.accept("one").await;
    client.asks("GET a\r\n").await;
    first.hears("a").await;
    drop(first);
    let _second = proxy.accept("one").await;
    assert!(matches!(client.ended().await, (rest, Ok(())) if rest.is_empty()));
}

#[tokio::test]
async fn a_client_that_has_a_part_of_a_reply_gets_no_other() {
    let proxy = FakeProxy::start().await;
    let mut client = Client::connect(proxy.address(), SOON);
    let mut first = proxy.accept("one").await;
    client.asks("GET a\r\n").await;
    first.hears("a").await;
    let part = "x".repeat(1 << 20);
    first.says(&format!("$2000000\r\n{part}")).await;
    client.hears("$2000000\r\nxxx").await;
    drop(first);
    let (_, ended) = client.ended().await;
    assert!(matches!(ended, Err(SessionError::Bound(_))), "{ended:?}");
}

#[tokio::test]
async fn a_command_waits_for_a_proxy_only_so_long_and_the_client_goes_on() {
    let proxy = FakeProxy::start().await;
    let address = proxy.address();
    let mut client = Client::connect(address, Duration::from_millis(200));
    let mut first = proxy.accept("one").await;
    client.asks("SET a 1\r\n").await;
    first.hears("1").await;
    drop((first, proxy));
    client.hears(&format!("-{IN_DOUBT}\r\n")).await;
    client.asks("SET a 2\r\n").await;
    client.hears(&format!("-{LOADING}\r\n")).await;

    let proxy = FakeProxy(TcpListener::bind(address).await.unwrap());
    let mut second = proxy.accept("two").await;
    assert_eq!(second.hears("IC.BEGIN").await, "IC.BEGIN");
    client.asks("SET a 3\r\n").await;
    second.hears("3").await;
    second.says("+OK\r\n@+1\r\n").await;
    client.hears("+OK\r\n").await;
}

#[tokio::test]
async fn a_session_that_cannot_be_restored_ends() {
    let proxy = FakeProxy::start().await;
    let client = Client::connect(proxy.address(), SOON);
    let mut first = proxy.accept("one").await;
    first.says("@bound\r\n@+0\r\n").await;
    first.hears("IC.BEGIN").await;
    drop(first);
    let (_, ended) = client.ended().await;
    assert!(matches!(ended, Err(SessionError::Bound(_))), "{ended:?}");
}

#[tokio::test]
async fn a_command_waits_for_a_silent_proxy_only_so_long_once_no_leader_is_known() {
    let proxy = FakeProxy::start().await;
    let (leads, leader) = watch::channel(Some(reach(address(proxy.address()))));
    let mut client = Client::connect_by(leader.into(), None, Duration::from_millis(200));
    let mut silent = proxy.accept("one").await;
    client.asks("SET a 1\r\n").await;
    silent.hears("1").await;
    leads.send_replace(None);
    client.hears(&format!("-{IN_DOUBT}\r\n")).await;
}

#[tokio::test]
async fn a_front_by_itself_leaves_a_silent_proxy_once_another_run_answers() {
    let proxy = FakeProxy::start().await;
    let leader = LeadingProxy::search(address(proxy.address()), reach);
    let mut client = Client::connect_by(leader, None, SOON);
    let mut silent = proxy.accept("one").await;
    client.asks("GET a\r\n").await;
    silent.hears("a").await;
    let mut next = proxy.session_of("two").await;
    next.hears("a").await;
    next.says("$-1\r\n@+1\r\n").await;
    client.hears("$-1\r\n").await;
}

#[tokio::test]
async fn no_command_that_restores_a_session_is_passed_on_for_a_client() {
    let proxy = FakeProxy::start().await;
    let mut client = Client::connect(proxy.address(), SOON);
    let mut served = proxy.accept("one").await;
    served.hears("IC.BEGIN").await;
    for name in infinicache_wire::front::FrontCommand::RESTORING {
        client.asks(&format!("{name} default\r\n")).await;
        assert!(served.hears("of fronts").await.starts_with("IC.REFUSE "));
    }
}
