//! Tests of session failover against fake leaders.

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

/// Timeout for anything that is expected to happen.
const SOON: Duration = Duration::from_secs(30);

/// A listener that stands in for the leader.
struct FakeProxy(TcpListener);

/// The leader's end of a connection from a front.
struct Served(TcpStream);

impl FakeProxy {
    async fn start() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    /// Accepts the next connection and completes its handshake as the term `run`.
    async fn accept(&self, run: &str) -> Served {
        let (stream, _) = timeout(SOON, self.0.accept()).await.unwrap().unwrap();
        let mut served = Served(stream);
        served.read_until("WAIT").await;
        served.send(&format!("+{run}\r\n")).await;
        served
    }

    /// Accepts connections until one starts a session. Skips probes, which may close at any time.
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
    /// Reads until the input ends with `end`. Returns all arguments received.
    async fn read_until(&mut self, end: &str) -> String {
        let (mut received, end) = (Vec::new(), format!("{end}\r\n"));
        while !received.ends_with(end.as_bytes()) {
            let read = timeout(SOON, self.0.read_buf(&mut received)).await.unwrap();
            let text = String::from_utf8_lossy(&received).into_owned();
            assert_ne!(read.unwrap(), 0, "closed after {text:?}, before {end:?}");
        }
        let text = String::from_utf8(received).unwrap();
        let words = text
            .split("\r\n")
            .filter(|line| !line.starts_with(['*', '$']));
        words.collect::<Vec<_>>().join(" ").trim_end().to_owned()
    }

    async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
    }

    /// Describes the session as `commands`, as a leader does once they have taken effect.
    async fn describe(&mut self, commands: &[&str]) {
        let mut session = Vec::new();
        for command in commands {
            let words: Vec<&str> = command.split(' ').collect();
            infinicache_resp::request::encode(&mut session, &words);
        }
        let session = String::from_utf8(session).unwrap();
        let marks = format!("@session {}\r\n{session}\r\n@+0\r\n", session.len());
        self.send(&marks).await;
    }
}

fn address(proxy: SocketAddr) -> Address {
    proxy.to_string().parse().unwrap()
}

fn reach(address: Address) -> LeaderClient {
    let options = ProxyOptions {
        lease_threshold: None,
        hot_cache: None,
        local: None,
        local_leader: None,
        leader: None,
        login: None,
        connections: 1,
        links: 1,
        is_direct: false,
        deadline: SOON,
        max_backoff: Duration::from_millis(50),
        secret: None,
        encryption: Default::default(),
    };
    LeaderClient::new(address, &options, None, Budget::new(1 << 20))
}

/// Returns the leader as a standalone front sees it, which knows no proxy but `proxy`.
fn standalone(proxy: &FakeProxy) -> LeadingProxy {
    let first = address(proxy.address());
    LeadingProxy::search(first.clone(), reach(first), reach)
}

/// A client of a front.
struct Client {
    socket: DuplexStream,
    counters: Arc<Counters>,
    serving: JoinHandle<Result<(), SessionError>>,
}

impl Client {
    /// Connects to `proxy` through a front.
    fn connect(proxy: SocketAddr, failover_wait: Duration) -> Self {
        Self::connect_as(None, proxy, failover_wait)
    }

    /// Connects to `proxy` through a front, with an optional certificate user.
    fn connect_as(user: Option<String>, proxy: SocketAddr, failover_wait: Duration) -> Self {
        let leader = watch::channel(Some(reach(address(proxy)))).1;
        Self::connect_by(leader.into(), user, failover_wait)
    }

    /// Connects through a front that tracks the leader with `leader`.
    fn connect_by(leader: LeadingProxy, user: Option<String>, failover_wait: Duration) -> Self {
        let options = FrontOptions {
            failover_wait,
            ..FrontOptions::default()
        };
        Self::connect_with(leader, user, options)
    }

    /// Connects through the front that has these `options`.
    fn connect_with(leader: LeadingProxy, user: Option<String>, options: FrontOptions) -> Self {
        let (socket, served) = duplex(1 << 20);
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
                ports: Default::default(),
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

    async fn send(&mut self, text: &str) {
        self.socket.write_all(text.as_bytes()).await.unwrap();
    }

    /// Asserts that the next bytes are `expected`.
    async fn assert_reply(&mut self, expected: &str) {
        let mut received = vec![0; expected.len()];
        let reading = timeout(SOON, self.socket.read_exact(&mut received)).await;
        reading.unwrap().unwrap();
        assert_eq!(String::from_utf8(received).unwrap(), expected);
    }

    /// Reads until the front closes the connection. Returns those bytes and the session's result.
    async fn ended(mut self) -> (String, Result<(), SessionError>) {
        let mut rest = String::new();
        let reading = timeout(SOON, self.socket.read_to_string(&mut rest)).await;
        reading.unwrap().unwrap();
        drop(self.socket);
        (rest, self.serving.await.unwrap())
    }
}

#[tokio::test]
async fn unanswered_commands_are_replayed_to_the_next_leader() {
    let proxy = FakeProxy::start().await;
    let mut client = Client::connect(proxy.address(), SOON);
    let mut first = proxy.accept("one").await;
    first
        .send("@known\r\n@at 1-5\r\n@session 10\r\nSELECT 3\r\n\r\n@+0\r\n")
        .await;
    first.read_until("IC.BEGIN").await;
    client.send("SET a 1\r\nGET b\r\nGET c\r\n").await;
    first.read_until("c").await;
    // The second reply is incomplete and unmarked.
    first.send("+OK\r\n@+1\r\n$3\r\nol").await;
    client.assert_reply("+OK\r\n").await;
    drop(first);

    let mut second = proxy.accept("two").await;
    let received = second.read_until("c").await;
    assert_eq!(
        received,
        "SELECT 3 IC.AHEAD 1 GET c IC.BEGIN IC.AGAIN 1-5 GET b IC.AGAIN 1-5 GET c"
    );
    second.send("@+0\r\n$3\r\nnew\r\n$-1\r\n@+2\r\n").await;
    client.assert_reply("$3\r\nnew\r\n$-1\r\n").await;
    client.send("PING\r\n").await;
    assert_eq!(second.read_until("PING").await, "PING");
    second.send("+PONG\r\n@+1\r\n@end\r\n").await;
    assert!(matches!(client.ended().await, (rest, Ok(())) if rest == "+PONG\r\n"));
}

#[tokio::test]
async fn unstarted_commands_are_resent_as_new() {
    let proxy = FakeProxy::start().await;
    let mut client = Client::connect(proxy.address(), SOON);
    let mut first = proxy.accept("one").await;
    client.send("INCR a\r\n").await;
    first.read_until("a").await;
    first.send("@away\r\n").await;
    // The same term may return if it turns out to still be the leader.
    let mut second = proxy.accept("one").await;
    assert_eq!(second.read_until("a").await, "IC.BEGIN INCR a");
    second.send(":1\r\n@+1\r\n").await;
    client.assert_reply(":1\r\n").await;
    assert_eq!(client.counters.moved.get(), 1);
}

#[tokio::test]
async fn certificate_user_is_sent_to_the_leader() {
    let proxy = FakeProxy::start().await;
    let _client = Client::connect_as(Some("ann".into()), proxy.address(), SOON);
    let mut served = proxy.accept("one").await;
    assert_eq!(
        served.read_until("IC.BEGIN").await,
        "IC.CERTIFICATE ann IC.BEGIN"
    );
}

#[tokio::test]
async fn close_by_a_live_leader_closes_the_client() {
    let proxy = FakeProxy::start().await;
    let mut client = Client::connect(proxy.address(), SOON);
    let mut first = proxy.accept("one").await;
    client.send("GET a\r\n").await;
    first.read_until("a").await;
    drop(first);
    let _second = proxy.accept("one").await;
    assert!(matches!(client.ended().await, (rest, Ok(())) if rest.is_empty()));
}

#[tokio::test]
async fn failover_during_a_partial_reply_ends_the_session() {
    let proxy = FakeProxy::start().await;
    let mut client = Client::connect(proxy.address(), SOON);
    let mut first = proxy.accept("one").await;
    client.send("GET a\r\n").await;
    first.read_until("a").await;
    let part = "x".repeat(1 << 20);
    first.send(&format!("$2000000\r\n{part}")).await;
    client.assert_reply("$2000000\r\nxxx").await;
    drop(first);
    let (_, ended) = client.ended().await;
    assert!(
        matches!(ended, Err(SessionError::NotResumable(_))),
        "{ended:?}"
    );
}

#[tokio::test]
async fn failover_timeout_fails_commands_but_keeps_the_session() {
    let proxy = FakeProxy::start().await;
    let (leads, leader) = watch::channel(Some(reach(address(proxy.address()))));
    let mut client = Client::connect_by(leader.into(), None, Duration::from_millis(200));
    let mut first = proxy.accept("one").await;
    // The short timeout also applies to the first connection, so wait until it is established.
    first.read_until("IC.BEGIN").await;
    client.send("SET a 1\r\n").await;
    first.read_until("1").await;
    leads.send_replace(None);
    drop(first);
    client.assert_reply(&format!("-{MAY_STILL_RUN}\r\n")).await;
    client.send("SET a 2\r\n").await;
    client.assert_reply(&format!("-{LOADING}\r\n")).await;

    let proxy = FakeProxy::start().await;
    leads.send_replace(Some(reach(address(proxy.address()))));
    let mut second = proxy.accept("two").await;
    assert_eq!(second.read_until("IC.BEGIN").await, "IC.BEGIN");
    client.send("SET a 3\r\n").await;
    second.read_until("3").await;
    second.send("+OK\r\n@+1\r\n").await;
    client.assert_reply("+OK\r\n").await;
}

#[tokio::test]
async fn unrestorable_session_ends() {
    let proxy = FakeProxy::start().await;
    let client = Client::connect(proxy.address(), SOON);
    let mut first = proxy.accept("one").await;
    first.send("@bound\r\n@+0\r\n").await;
    first.read_until("IC.BEGIN").await;
    drop(first);
    let (_, ended) = client.ended().await;
    assert!(
        matches!(ended, Err(SessionError::NotResumable(_))),
        "{ended:?}"
    );
}

#[tokio::test]
async fn command_times_out_when_no_leader_is_known() {
    let proxy = FakeProxy::start().await;
    let (leads, leader) = watch::channel(Some(reach(address(proxy.address()))));
    let mut client = Client::connect_by(leader.into(), None, Duration::from_millis(200));
    let mut silent = proxy.accept("one").await;
    // The short timeout also applies to the first connection, so wait until it is established.
    silent.read_until("IC.BEGIN").await;
    client.send("SET a 1\r\n").await;
    silent.read_until("1").await;
    leads.send_replace(None);
    client.assert_reply(&format!("-{MAY_STILL_RUN}\r\n")).await;
}

#[tokio::test]
async fn standalone_front_leaves_an_unresponsive_leader() {
    let proxy = FakeProxy::start().await;
    let leader = standalone(&proxy);
    let mut client = Client::connect_by(leader, None, SOON);
    let mut silent = proxy.accept("one").await;
    client.send("GET a\r\n").await;
    silent.read_until("a").await;
    let mut next = proxy.session_of("two").await;
    next.read_until("a").await;
    next.send("$-1\r\n@+1\r\n").await;
    client.assert_reply("$-1\r\n").await;
}

#[tokio::test]
async fn clients_cannot_send_restore_commands() {
    let proxy = FakeProxy::start().await;
    let mut client = Client::connect(proxy.address(), SOON);
    let mut served = proxy.accept("one").await;
    served.read_until("IC.BEGIN").await;
    for name in infinicache_wire::front::FrontCommand::RESTORING {
        client.send(&format!("{name} default\r\n")).await;
        assert!(
            served
                .read_until("for fronts")
                .await
                .starts_with("IC.REFUSE ")
        );
    }
}

#[tokio::test]
async fn commands_wait_until_subscribers_have_resumed() {
    let [old, for_subscriber, for_writer] = [
        FakeProxy::start().await,
        FakeProxy::start().await,
        FakeProxy::start().await,
    ];
    let options = FrontOptions {
        failover_wait: SOON * 100,
        ..FrontOptions::default()
    };
    let (leads, leader) = watch::channel(Some(reach(address(old.address()))));
    let mut subscriber = Client::connect_with(leader.into(), None, options.clone());
    let mut first = old.accept("one").await;
    first.describe(&["SUBSCRIBE news"]).await;
    first.send("+message\r\n@+0\r\n").await;
    subscriber.assert_reply("+message\r\n").await;

    // The writer finds the next leader first.
    let leader = watch::channel(Some(reach(address(for_writer.address())))).1;
    let mut writer = Client::connect_with(leader.into(), None, options);
    writer.send("PUBLISH news hello\r\n").await;
    let mut writing = for_writer.accept("two").await;
    assert_eq!(writing.read_until("IC.BEGIN").await, "IC.BEGIN");
    leads.send_replace(Some(reach(address(for_subscriber.address()))));
    let mut second = for_subscriber.accept("two").await;
    assert_eq!(
        second.read_until("IC.BEGIN").await,
        "SUBSCRIBE news IC.BEGIN"
    );
    let early = writing.0.try_read(&mut [0]);
    assert!(early.is_err(), "the command overtook the subscription");

    second.describe(&["SUBSCRIBE news"]).await;
    assert_eq!(writing.read_until("hello").await, "PUBLISH news hello");
}

#[tokio::test]
async fn client_cache_is_invalidated_before_there_is_a_new_leader() {
    let proxy = FakeProxy::start().await;
    let (leads, leader) = watch::channel(Some(reach(address(proxy.address()))));
    let mut client = Client::connect_by(leader.into(), None, SOON);
    let mut first = proxy.accept("one").await;
    first.read_until("IC.BEGIN").await;
    first.describe(&["HELLO 3", "CLIENT TRACKING ON"]).await;
    leads.send_replace(None);
    drop(first);
    client
        .assert_reply(">2\r\n$10\r\ninvalidate\r\n_\r\n")
        .await;
}

#[tokio::test]
async fn idle_subscriber_leaves_an_unresponsive_leader() {
    let proxy = FakeProxy::start().await;
    let leader = standalone(&proxy);
    let _client = Client::connect_by(leader, None, SOON);
    let mut silent = proxy.accept("one").await;
    silent.describe(&["PSUBSCRIBE a*"]).await;
    let mut next = proxy.session_of("two").await;
    assert_eq!(next.read_until("IC.BEGIN").await, "PSUBSCRIBE a* IC.BEGIN");
}
