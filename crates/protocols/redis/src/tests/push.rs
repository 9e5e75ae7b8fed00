//! Tests of Pub/Sub, client tracking, `MONITOR` and the commands that affect other clients.

use std::{collections::BTreeMap, fmt::Write, net::SocketAddr, time::Instant};

use bytes::BytesMut;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::{harness::Running, real_redis::Redis};

/// The argument of the `PING` that follows each command to mark the end of its replies.
const MARK: &str = "the-end-of-it";

/// The suffix that `Client::until` appends when the server has closed the connection.
const CLOSED: &str = "(closed)";

/// A client that reads raw bytes, so it works with both RESP2 and RESP3.
struct Client {
    socket: TcpStream,
    received: BytesMut,
}

impl Client {
    async fn connect(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).await.unwrap();
        let received = BytesMut::new();
        Self { socket, received }
    }

    async fn send(&mut self, line: &str) {
        let line = format!("{line}\r\n");
        self.socket.write_all(line.as_bytes()).await.unwrap();
    }

    /// Reads through `end` and returns the text before it, or all text if the server closes first.
    async fn until(&mut self, end: &str) -> String {
        let mut from = 0;
        loop {
            let found = self.received[from..]
                .windows(end.len())
                .position(|part| part == end.as_bytes());
            if let Some(at) = found {
                let before = self.received.split_to(from + at + end.len());
                let before = &before[..from + at];
                return String::from_utf8(before.to_vec()).unwrap();
            }
            from = self.received.len().saturating_sub(end.len());
            if !matches!(self.socket.read_buf(&mut self.received).await, Ok(1..)) {
                let rest = self.received.split();
                return String::from_utf8_lossy(&rest).into_owned() + CLOSED;
            }
        }
    }

    /// Sends `line`, and returns its replies together with any pushes around them.
    async fn ask(&mut self, line: &str) -> String {
        let both = format!("{line}\r\nPING {MARK}\r\n");
        // The server may have closed the connection already.
        let _ = self.socket.write_all(both.as_bytes()).await;
        let mut text = self.until_pong(MARK).await;
        // Some pushes are sent only after all replies to a pipeline.
        if !text.ends_with(CLOSED) && self.socket.write_all(b"PING more\r\n").await.is_ok() {
            text += &self.until_pong("more").await;
        }
        text
    }

    /// Sends a command that sets up a test, and panics if it fails.
    async fn prepare(&mut self, line: &str) {
        let text = self.ask(line).await;
        assert!(
            !text.starts_with('-') && !text.ends_with(CLOSED),
            "{line}: {text}"
        );
    }

    /// Returns the text before the reply to `PING mark`, which is an array for RESP2 subscribers.
    async fn until_pong(&mut self, mark: &str) -> String {
        let text = self.until(&format!("${}\r\n{mark}\r\n", mark.len())).await;
        let of_subscriber = "*2\r\n$4\r\npong\r\n";
        text.strip_suffix(of_subscriber).unwrap_or(&text).to_owned()
    }

    async fn id(&mut self) -> String {
        self.ask("CLIENT ID").await.trim()[1..].to_owned()
    }
}

/// Named clients. In their commands, `@name` stands for a client's ID and `; ` separates commands.
struct Clients {
    address: SocketAddr,
    clients: BTreeMap<String, (Client, String)>,
}

impl Clients {
    /// Uses up the first 1,000 client IDs, so that no other integer reply looks like an ID.
    async fn new(address: SocketAddr) -> Self {
        for _ in 0..1_000 {
            Client::connect(address).await.ask("PING").await;
        }
        let clients = BTreeMap::new();
        Self { address, clients }
    }

    /// Runs one script line. For example, `a PING` makes client `a` send `PING`.
    async fn run(&mut self, line: &str) -> String {
        let (name, command) = line.split_once(' ').unwrap();
        if !self.clients.contains_key(name) {
            let mut client = Client::connect(self.address).await;
            let id = client.id().await;
            self.clients.insert(name.into(), (client, id));
        }
        let mut command = command.replace("; ", "\r\n");
        for (other, (_, id)) in &self.clients {
            command = command.replace(&format!("@{other}"), id);
        }
        let (client, _) = self.clients.get_mut(name).unwrap();
        client.ask(&command).await
    }

    /// Replaces the client IDs in a server's output with the clients' names.
    fn named(&self, mut text: String) -> String {
        for (name, (_, id)) in &self.clients {
            text = text.replace(&format!(":{id}\r\n"), &format!(":@{name}\r\n"));
        }
        // Strip the timestamp, database and address from `MONITOR` lines.
        let lines = text
            .split("\r\n")
            .map(|line| match line.split_once("] \"") {
                Some((_, command)) => format!("+\"{command}"),
                None => line.to_owned(),
            });
        lines.collect::<Vec<_>>().join("\r\n")
    }
}

/// A script for `Clients::run` in which several RESP2 clients take turns.
const SCRIPT: &str = r#"a SUBSCRIBE x y x
a PING
a PING hello
a PING a b
a GET k
a CLIENT ID
a NOSUCH
a SUBSCRIBE
a PSUBSCRIBE x*
a SSUBSCRIBE s
b PUBLISH x hi
a PING
b SPUBLISH s hey
b PUBLISH nobody hey
b PUBLISH x
a PING
b PUBSUB CHANNELS x*
b PUBSUB NUMSUB x y z
b PUBSUB NUMSUB
b PUBSUB NUMPAT
b PUBSUB NUMPAT x
b PUBSUB SHARDCHANNELS
b PUBSUB SHARDNUMSUB s t
b PUBSUB FOO
b PUBSUB HELP
b PUBSUB
a UNSUBSCRIBE x
b PUBLISH x hi
a UNSUBSCRIBE
a PUNSUBSCRIBE nosuch
a PUNSUBSCRIBE
a GET k
a SUNSUBSCRIBE
a UNSUBSCRIBE
a SUNSUBSCRIBE
a UNSUBSCRIBE a b
a GET k
a SUBSCRIBE x
b MULTI; PUBLISH x one; GET k; PUBLISH x two; EXEC
a PING
b EVAL "return redis.call('publish', 'x', 'of a script')" 0
a PING
b EVAL "return redis.pcall('client', 'id').err" 0
b EVAL "return redis.pcall('subscribe', 'x').err" 0
a RESET
a GET k
d MULTI; SUBSCRIBE x y; SSUBSCRIBE x; MONITOR; PUBSUB NUMSUB x; EXEC
d GET k
d UNSUBSCRIBE x y
d MULTI; CLIENT KILL ID @d; CLIENT KILL ID @d SKIPME no; EXEC
d PING
c HELLO 3 SETNAME
c CLIENT TRACKING foo
b CLIENT KILL 1.2.3.4:5
b CLIENT KILL ID 0
b CLIENT KILL ID x
b CLIENT KILL TYPE foo
b CLIENT KILL USER foo
b CLIENT KILL ID
b CLIENT KILL ID 5 SKIPME
b CLIENT KILL SKIPME maybe
b CLIENT KILL FOO bar
b CLIENT KILL ADDR 1.2.3.4:5
b CLIENT KILL ID @b
b CLIENT KILL TYPE pubsub
b CLIENT KILL ID @a
a PING
b CLIENT KILL ID @b SKIPME no
e CLIENT LIST ID 1 x
e CLIENT LIST ID
e CLIENT LIST TYPE foo
e CLIENT LIST foo
e CLIENT LIST TYPE master
e CLIENT LIST TYPE pubsub
e CLIENT UNBLOCK 5
e CLIENT UNBLOCK x
e CLIENT UNBLOCK 5 foo
e CLIENT NO-EVICT foo
e CLIENT REPLY foo
e CLIENT REPLY ON
e CLIENT REPLY SKIP; GET k; GET k
e CLIENT REPLY SKIP; NOSUCH; NOSUCH
e CLIENT REPLY OFF; GET k; CLIENT REPLY SKIP; GET k; NOSUCH; CLIENT REPLY ON; GET k
e CLIENT REPLY SKIP; MULTI; GET k; EXEC; GET k
e CLIENT REPLY OFF; SUBSCRIBE x; UNSUBSCRIBE x; CLIENT REPLY ON
e CLIENT REPLY OFF; RESET; GET k
e CLIENT MAINT_NOTIFICATIONS
e CLIENT PAUSE x
e CLIENT PAUSE -1
e CLIENT PAUSE 10 foo
e CLIENT PAUSE
e CLIENT PAUSE 0
e CLIENT UNPAUSE x
e CLIENT UNPAUSE
e CLIENT GETREDIR
e CLIENT TRACKINGINFO
e CLIENT CACHING yes
e CLIENT CACHING foo
e CLIENT TRACKING foo
e CLIENT TRACKING on foo
e CLIENT TRACKING on PREFIX
e CLIENT TRACKING on PREFIX a
e CLIENT TRACKING on REDIRECT 99999
e CLIENT TRACKING on REDIRECT x
e CLIENT TRACKING on REDIRECT @c REDIRECT @c
e CLIENT TRACKING on OPTIN OPTOUT
e CLIENT TRACKING on OPTIN BCAST
e CLIENT TRACKING on BCAST PREFIX a PREFIX ab
e CLIENT TRACKING on BCAST PREFIX a PREFIX b
e CLIENT TRACKING on BCAST PREFIX abc
e CLIENT TRACKING on BCAST PREFIX c NOLOOP
e CLIENT TRACKINGINFO
e CLIENT TRACKING on
e CLIENT GETREDIR
e CLIENT TRACKING off
e CLIENT TRACKING off
e CLIENT TRACKING on BCAST
e CLIENT TRACKINGINFO
e CLIENT TRACKING off
e CLIENT TRACKING on
e CLIENT CACHING yes; CLIENT CACHING no; CLIENT TRACKINGINFO
e CLIENT CACHING foo
e CLIENT TRACKING on OPTOUT
e CLIENT TRACKING on OPTIN
e CLIENT CACHING no; CLIENT TRACKINGINFO; GET k; CLIENT TRACKINGINFO
e CLIENT CACHING no; NOSUCH; CLIENT TRACKINGINFO
e RESET
e CLIENT TRACKINGINFO
t HELLO 3 FOO
t CLIENT TRACKING on REDIRECT @r
r SUBSCRIBE foo
t GET k
f SET k 1
f SET k 2
r PING
t GET k
t SET k 3
r PING
t GET k
f DEL k
f DEL k
r PING
t GET k
f FLUSHALL
r PING
t GET k
f SET k 1 PX 100000
r PING
t GET k
f PERSIST k
r PING
t MGET k l m
f MSET l 1
r PING
t GET k
r QUIT
f SET k 3
t CLIENT TRACKINGINFO
t CLIENT GETREDIR
m MONITOR; MONITOR
m GET k
m PUBLISH x y
m DBSIZE
m EVAL "return 1" 0
m CLIENT GETNAME
m RESET
m GET k"#;

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn client_interactions_match_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let mut ours = Clients::new(server.address).await;
    let mut theirs = Clients::new(SocketAddr::from(([127, 0, 0, 1], redis.port))).await;
    let mut wrong = String::new();
    // The targets of `REDIRECT` must be connected first.
    for line in ["r PING", "c PING"].into_iter().chain(SCRIPT.lines()) {
        let (our, their) = (ours.run(line).await, theirs.run(line).await);
        let (our, their) = (ours.named(our), theirs.named(their));
        if our != their {
            let _ = writeln!(wrong, "{line}\n   ours {our:?}\n  Redis {their:?}");
        }
    }
    assert!(wrong.is_empty(), "\n{wrong}");
}

/// A script for RESP3 clients, which receive messages as pushes.
const RESP3_SCRIPT: &str = r#"a SUBSCRIBE x
a GET k
a PING
b PUBLISH x hello
a GET k
a UNSUBSCRIBE
a UNSUBSCRIBE
t CLIENT TRACKING on
t GET a
t GET b
b SET a 1
b SET a 2
t SET b 5
t GET b
b FLUSHALL
t PING
t GET b
t CLIENT TRACKING on NOLOOP
t GET b
t SET b 1
t GET b
t MGET a b c
b DEL a b c
t PING
t CLIENT TRACKING off
b SET a 0
t CLIENT TRACKING on OPTIN
t GET a
b SET a 1
t CLIENT CACHING yes; CLIENT GETREDIR; GET a
t GET b
b SET a 1
b SET b 1
t PING
t CLIENT CACHING yes; MULTI; GET a; EXEC; GET b
b SET a 1
b SET b 1
t PING
t CLIENT TRACKING off
t CLIENT TRACKING on
t MULTI; SET a 1; GET a; SET a 2; GET a; EXEC
b SET a 3
t PING
t EVAL "return redis.call('get', KEYS[1])" 1 a
b SET a 3
t PING
t SELECT 1
t GET a
t GET b
b SET a 3
b SELECT 1
b SET b 3
t PING
b FLUSHDB
t PING
t SELECT 0
b SELECT 0
t GET a
b EXPIRE a 100
t GETRANGE a 0 1
b MOVE a 1
t PING
t CLIENT TRACKING off
t CLIENT TRACKING on OPTOUT
t CLIENT CACHING no; GET a
t GET b
b SET a 1
b SET b 1
t PING
t CLIENT TRACKING off
t CLIENT TRACKING on BCAST PREFIX user:
b SET user:1 1
b SET x 1
t PING
b FLUSHDB
t SET user:2 1
t PING
t CLIENT TRACKING off
t CLIENT TRACKING on BCAST NOLOOP
t SET user:2 1
t APPEND user:2 2
b APPEND user:2 2
t PING
t CLIENT TRACKING off
r PING
t CLIENT TRACKING on REDIRECT @r
t GET k
b SET k 1
r PING
t GET k
b CLIENT KILL ID @r
b SET k 1
t PING"#;

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn resp3_pushes_match_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let mut ours = Clients::new(server.address).await;
    let mut theirs = Clients::new(SocketAddr::from(([127, 0, 0, 1], redis.port))).await;
    for name in ["a", "t", "r"] {
        let line = format!("{name} HELLO 3");
        ours.run(&line).await;
        theirs.run(&line).await;
    }
    let mut wrong = String::new();
    for line in RESP3_SCRIPT.lines() {
        let (our, their) = (ours.run(line).await, theirs.run(line).await);
        let (our, their) = (ours.named(our), theirs.named(their));
        if our != their {
            let _ = writeln!(wrong, "{line}\n   ours {our:?}\n  Redis {their:?}");
        }
    }
    assert!(wrong.is_empty(), "\n{wrong}");
}

/// A script in which `s` receives keyspace notifications for the writes of `w`.
const EVENTS: &str = r#"o CONFIG GET notify-keyspace-events
o CONFIG SET notify-keyspace-events gKE
o CONFIG GET notify-keyspace-events
o CONFIG SET notify-keyspace-events x$lEK
o CONFIG GET notify-keyspace-events
o CONFIG SET notify-keyspace-events KQ
o CONFIG SET notify-keyspace-events KEg$lshzxetd
o CONFIG GET notify-keyspace-events
s PSUBSCRIBE __key*
w SET a 1; SET a 2 EX 100; SETEX a 100 3; GETSET a 4
s PING
w INCR a; DECRBY a 2; INCRBYFLOAT a 1; APPEND a x; SETRANGE a 0 y; SETBIT a 1 1
s PING
w GETDEL a; DEL a; MSET a 1; SETNX a 1; BITFIELD a SET u8 0 1
s PING
w EXPIRE a 100; PERSIST a; GETEX a EX 100; GETEX a PERSIST; GETEX a
s PING
w SET a 1; COPY a c; UNLINK a
s PING
w MULTI; SET a 1; APPEND a 2; DEL a; EXEC
s PING
w EVAL "redis.call('set', 'a', '1') return redis.call('del', 'a')" 0
s PING
o CONFIG SET notify-keyspace-events Kn
w SET a 1; SET a 2; DEL a
s PING
o CONFIG SET notify-keyspace-events ""
w SET a 1
s PING"#;

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn keyspace_notifications_match_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let mut ours = Clients::new(server.address).await;
    let mut theirs = Clients::new(SocketAddr::from(([127, 0, 0, 1], redis.port))).await;
    let mut wrong = String::new();
    for line in EVENTS.lines() {
        let (our, their) = (ours.run(line).await, theirs.run(line).await);
        if our != their {
            let _ = writeln!(wrong, "{line}\n   ours {our:?}\n  Redis {their:?}");
        }
    }
    assert!(wrong.is_empty(), "\n{wrong}");
}

#[tokio::test]
async fn slow_subscriber_is_dropped_without_blocking_others() {
    let server = Running::start().await;
    let mut stuck = Client::connect(server.address).await;
    let mut reader = Client::connect(server.address).await;
    let mut publisher = Client::connect(server.address).await;
    stuck.prepare("SUBSCRIBE x").await;
    reader.prepare("SUBSCRIBE x").await;
    let message = "m".repeat(500_000);
    let publish = format!("*3\r\n$7\r\nPUBLISH\r\n$1\r\nx\r\n$500000\r\n{message}");
    let mut sent = 0;
    while publisher.ask(&publish).await == ":2\r\n" {
        assert!(reader.until(&message).await.contains("message"));
        sent += 1;
        assert!(sent < 1_000, "the slow subscriber was never disconnected");
    }
    assert!(stuck.until("nothing like this").await.ends_with("(closed)"));
    assert!(reader.until(&message).await.contains("message"));
    assert_eq!(publisher.ask(&publish).await, ":1\r\n");
}

#[tokio::test]
async fn subscribers_receive_all_messages_in_order() {
    let server = Running::start().await;
    let mut subscribers = Vec::new();
    for _ in 0..200 {
        let mut subscriber = Client::connect(server.address).await;
        subscriber.prepare("SUBSCRIBE x").await;
        subscribers.push(subscriber);
    }
    let mut publisher = Client::connect(server.address).await;
    let lines: Vec<_> = (0..100)
        .map(|number| format!("PUBLISH x <{number}>"))
        .collect();
    let sent = publisher.ask(&lines.join("\r\n")).await;
    assert_eq!(sent, ":200\r\n".repeat(100));
    for mut subscriber in subscribers {
        for number in 0..100 {
            let between = subscriber.until(&format!("<{number}>")).await;
            assert!(!between.contains('<'), "{between}");
        }
    }
}

#[tokio::test]
async fn pushes_do_not_interleave_with_large_replies() {
    let server = Running::start().await;
    let mut reader = Client::connect(server.address).await;
    let mut writer = Client::connect(server.address).await;
    let value = "v".repeat(9_000_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$9000000\r\n{value}");
    assert_eq!(writer.ask(&set).await, "+OK\r\n");
    reader.prepare("HELLO 3").await;
    reader.prepare("SUBSCRIBE x").await;
    reader.send("GET k\r\nGET k").await;
    for number in 0..3_000 {
        let publish = format!("PUBLISH x <{number}>");
        assert_eq!(writer.ask(&publish).await, ":1\r\n");
    }
    let push = ">3\r\n$7\r\nmessage\r\n$1\r\nx\r\n";
    let (mut values, mut messages) = (0, 0);
    while values < 2 || messages < 3_000 {
        // Each reply and each push arrives in one piece.
        match reader.until("\r\n").await.as_str() {
            "$9000000" => {
                assert!(reader.until("\r\n").await == value);
                values += 1;
            }
            ">3" => {
                assert_eq!(
                    reader.until("<").await,
                    format!("{}${}\r\n", &push[4..], { format!("<{messages}>").len() })
                );
                assert_eq!(reader.until(">\r\n").await, messages.to_string());
                messages += 1;
            }
            other => panic!("{other}"),
        }
    }
}

#[tokio::test]
async fn write_pause_holds_rest_of_pipeline() {
    let server = Running::start().await;
    let mut operator = Client::connect(server.address).await;
    let mut writer = Client::connect(server.address).await;
    assert_eq!(operator.ask("CLIENT PAUSE 1000000 WRITE").await, "+OK\r\n");
    writer.send("GET k\r\nSET k 1\r\nSET l 2\r\nGET k").await;
    assert_eq!(writer.until("\r\n").await, "$-1");
    assert_eq!(operator.ask("MGET k l").await, "*2\r\n$-1\r\n$-1\r\n");
    assert_eq!(operator.ask("CLIENT UNPAUSE").await, "+OK\r\n");
    assert_eq!(writer.until("$1\r\n1\r\n").await, "+OK\r\n+OK\r\n");
}

/// Commands that a client sends while another runs `MONITOR`.
const MONITORED: &str = "\
GET k
get k k
SET k \"a \\\"b\\\" \\xff\\n\"
NOSUCH
CONFIG GET save
AUTH default secret
AUTH secret
HELLO 2 AUTH x y SETNAME z
CLIENT LIST
CLIENT INFO
CLIENT KILL ID 77
CLIENT NO-EVICT off
CLIENT SETNAME a
CLIENT UNPAUSE
CLIENT UNBLOCK 5
CLIENT REPLY ON
MULTI
SET k 1
GET k
SELECT 3
GET k
MSET a 1 b 2
EXEC
SELECT 0
EVAL \"redis.call('select', 4) return redis.call('get', 'x')\" 0
MULTI
PUBLISH a b
DISCARD
WATCH x
SUBSCRIBE x
UNSUBSCRIBE
MONITOR
RESET";

/// Sends `MONITORED`, and returns the database and command of each line that a monitor receives.
async fn monitor_output(address: SocketAddr) -> Vec<String> {
    let mut monitor = Client::connect(address).await;
    let mut other = Client::connect(address).await;
    // Enough requests for the proxy to move this connection to an event loop.
    for _ in 0..100 {
        other.send("GET k").await;
        other.until("$-1\r\n").await;
    }
    monitor.send("MONITOR").await;
    monitor.until("+OK\r\n").await;
    for line in MONITORED.lines() {
        other.send(line).await;
    }
    other.send("ECHO end").await;
    let output = monitor.until("\"ECHO\"").await;
    let lines = output.lines().filter_map(|line| line.split_once('['));
    let line = |(_, line): (_, &str)| {
        let (database, rest) = line.split_once(' ').unwrap();
        let (from, command) = rest.split_once(']').unwrap();
        let is_script = from == "lua";
        format!("{database} {is_script}{command}")
    };
    lines.map(line).collect()
}

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn monitor_output_matches_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let theirs = monitor_output(SocketAddr::from(([127, 0, 0, 1], redis.port))).await;
    assert_eq!(monitor_output(server.address).await, theirs);
}

#[tokio::test]
async fn invalidations_reach_clients_on_event_loops() {
    let server = Running::start().await;
    let mut reader = Client::connect(server.address).await;
    let mut listener = Client::connect(server.address).await;
    let mut writer = Client::connect(server.address).await;
    writer.prepare("SET k 1").await;
    reader.prepare("HELLO 3").await;
    listener.prepare("HELLO 3").await;
    let invalidated = ">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n";
    for _ in 0..3 {
        let mut before_last = 0;
        for client in [&mut reader, &mut listener] {
            for _ in 0..200 {
                before_last = server.event_loop_replies();
                client.send("GET k").await;
                client.until("$1\r\n1\r\n").await;
            }
        }
        assert!(server.event_loop_replies() > before_last);
        reader.prepare("CLIENT TRACKING on").await;
        reader.prepare("GET k").await;
        writer.prepare("SET k 1").await;
        assert_eq!(reader.until(invalidated).await, "");
        let redirect = format!("CLIENT TRACKING on REDIRECT {}", listener.id().await);
        for _ in 0..200 {
            listener.send("GET k").await;
            listener.until("$1\r\n1\r\n").await;
        }
        reader.prepare(&redirect).await;
        reader.prepare("GET k").await;
        writer.prepare("SET k 1").await;
        assert_eq!(listener.until(invalidated).await, "");
        reader.prepare("CLIENT TRACKING off").await;
    }
}

#[tokio::test]
async fn client_list_shows_client_state() {
    let server = Running::start().await;
    let start = Instant::now();
    let mut one = Client::connect(server.address).await;
    let mut other = Client::connect(server.address).await;
    one.prepare("HELLO 3 SETNAME one").await;
    one.prepare("CLIENT SETINFO LIB-NAME mine").await;
    one.prepare("SUBSCRIBE a b").await;
    one.prepare("CLIENT TRACKING ON BCAST").await;
    one.prepare("CLIENT NO-TOUCH ON").await;
    one.prepare("OBJECT ENCODING k").await;
    one.send("OBJECT ENCODING k").await;
    one.until("\r\n").await;
    let list = other.ask("CLIENT LIST").await;
    let lines: Vec<_> = list
        .lines()
        .filter(|line| line.starts_with("id="))
        .collect();
    assert_eq!(lines.len(), 2, "{list}");
    for field in [
        "name=one",
        "flags=PtBT",
        "sub=2",
        "psub=0",
        "redir=0",
        "resp=3",
        "lib-name=mine",
        "cmd=object|encoding",
    ] {
        assert!(
            lines[0].split(' ').any(|it| it == field),
            "{field} in {list}"
        );
    }
    let idle = lines[0].split(' ').find_map(|it| it.strip_prefix("idle="));
    let idle: u64 = idle.expect("an idle field").parse().unwrap();
    assert!(idle <= start.elapsed().as_secs(), "{list}");
    assert!(
        lines[1].contains(" cmd=client|list ") && lines[1].contains(" flags=N "),
        "{list}"
    );
    drop(one);
    while other.ask("CLIENT LIST").await.contains("name=one") {
        tokio::task::yield_now().await;
    }
    assert_eq!(other.ask("PUBSUB CHANNELS").await, "*0\r\n");
}
