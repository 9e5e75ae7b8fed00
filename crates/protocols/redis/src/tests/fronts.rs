//! Tests of the front protocol: progress marks, session restoration and command retries.

use infinicache_socket::client_listener::ClientListener;
use infinicache_wire::{Version, WriteId, front, front::Mark};
use redis_protocol::resp2::types::BytesFrame;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};

use super::harness::{Running, bulk, error, simple};
use crate::{
    acl::{accounts::Accounts, users::Users},
    fixture::secret,
    settings::ServerConfig,
};

/// The placeholder that `Front::line` returns after the server closes the connection.
const CLOSED: &str = "(closed)";

/// A fake front that forwards one client's commands.
struct Front(BufReader<TcpStream>);

impl Front {
    /// Connects without authenticating, and restores `session`.
    async fn begin(server: &Running, session: &[u8]) -> Self {
        Self::connect(server).await.handshake(session).await
    }

    async fn connect(server: &Running) -> Self {
        Self(BufReader::new(
            TcpStream::connect(server.address).await.unwrap(),
        ))
    }

    /// Connects, proves knowledge of the pool's secret, and restores `session`.
    async fn begin_as_peer(server: &Running, session: &[u8]) -> Self {
        let mut front = Self::connect(server).await;
        front.send(b"IC.PEER\r\n").await;
        front.line().await;
        let challenge = front.line().await;
        let proof = front::prove(&secret(), challenge.as_bytes());
        front.send(format!("IC.PEER {proof}\r\n").as_bytes()).await;
        assert_eq!(front.line().await, "+OK");
        front.handshake(session).await
    }

    /// Switches the connection to the front protocol, and restores `session`.
    async fn handshake(mut self, session: &[u8]) -> Self {
        self.send(b"IC.FRONT 10.0.0.1:7\r\n").await;
        assert_eq!(self.line().await.len(), 41, "expected the leader's run ID");
        self.send(session).await;
        self.send(b"IC.BEGIN\r\n").await;
        self
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).await.unwrap();
    }

    /// Returns the next line, or `CLOSED` at the end of the stream.
    async fn line(&mut self) -> String {
        let mut line = String::new();
        match self.0.read_line(&mut line).await.unwrap() {
            0 => CLOSED.into(),
            _ => line.trim_end().to_owned(),
        }
    }

    /// Reads up to and including the next `Answered` mark. Returns the lines and the last session
    /// description among them, if any.
    async fn answers(&mut self) -> (Vec<String>, Option<Vec<u8>>) {
        let (mut lines, mut session) = (Vec::new(), None);
        loop {
            let line = self.line().await;
            let mark = line.strip_prefix('@').map(str::as_bytes);
            match mark.and_then(|mark| Mark::parse(mark).unwrap()) {
                Some(Mark::Session { length, .. }) => {
                    let mut bytes = vec![0; length + 2];
                    self.0.read_exact(&mut bytes).await.unwrap();
                    bytes.truncate(length);
                    session = Some(bytes);
                }
                Some(Mark::Answered { .. }) => {
                    lines.push(line);
                    return (lines, session);
                }
                Some(Mark::Committed(_)) => {}
                _ => {
                    assert_ne!(line, CLOSED, "after {lines:?}");
                    lines.push(line);
                }
            }
        }
    }

    /// Sends `command`, and returns the lines up to and including the next `Answered` mark.
    async fn ask(&mut self, command: &str) -> Vec<String> {
        self.send(format!("{command}\r\n").as_bytes()).await;
        self.answers().await.0
    }
}

#[tokio::test]
async fn marks_count_answered_commands() {
    let server = Running::start().await;
    let mut front = Front::begin(&server, b"").await;
    assert_eq!(front.answers().await.0, ["@known", "@+0"]);
    assert_eq!(front.ask("SET k v").await, ["+OK", "@+1"]);
    let piped = front.ask("GET k\r\nGET none\r\nPING").await;
    assert_eq!(piped, ["$1", "v", "$-1", "+PONG", "@+3"]);
    // A command counts even if its reply is suppressed.
    assert_eq!(front.ask("CLIENT REPLY SKIP\r\nSET k w").await, ["@+2"]);
    assert_eq!(front.ask("GET k").await, ["$1", "w", "@+1"]);
    front.send(b"QUIT\r\n").await;
    for line in ["+OK", "@+1", "@end", CLOSED] {
        assert_eq!(front.line().await, line);
    }
}

#[tokio::test]
async fn lost_upload_gives_an_error_that_clients_retry() {
    let server = Running::start().await;
    let mut front = Front::begin_as_peer(&server, b"").await;
    front.answers().await;
    front.ask("SET k old").await;
    // A write of an earlier leader that cannot be adopted, and one that this leader does not know.
    for epoch in [0, u64::MAX] {
        let write = WriteId { epoch, sequence: 1 };
        let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n@2000000 {write} 1\r\n");
        let refusal = "-TRYAGAIN unreachable: the upload was interrupted; the key is unchanged";
        assert_eq!(front.ask(&set).await, [refusal, "@+1"]);
        assert_eq!(front.ask("GET k").await, ["$3", "old", "@+1"]);
    }
}

#[tokio::test]
async fn session_is_restored_on_another_proxy() {
    let [one, other] = [Running::start().await, Running::start().await];
    let mut front = Front::begin(&one, b"").await;
    front.answers().await;
    front
        .send(b"HELLO 3 SETNAME me\r\nCLIENT SETINFO LIB-NAME lib\r\nCLIENT NO-EVICT ON\r\n")
        .await;
    front.answers().await;
    front
        .send(b"SELECT 3\r\nCLIENT TRACKING ON NOLOOP\r\n")
        .await;
    front.answers().await;
    front.send(b"SUBSCRIBE news\r\nPSUBSCRIBE a* b*\r\n").await;
    let session = front
        .answers()
        .await
        .1
        .expect("a changed session should be described");

    let mut front = Front::begin(&other, &session).await;
    let (lines, described) = front.answers().await;
    // The client's cached values may be stale, so they are all invalidated.
    let invalidated = [">2", "$10", "invalidate", "_", "@known", "@+0"];
    assert_eq!(lines, invalidated);
    assert_eq!(
        described.as_ref(),
        Some(&session),
        "the restored session should have the same description"
    );
    let info = front.ask("CLIENT INFO").await[1].clone();
    for part in [
        " addr=10.0.0.1:7 ",
        " name=me ",
        " lib-name=lib ",
        " db=3 ",
        " sub=1 ",
        " psub=2 ",
        " resp=3",
    ] {
        assert!(info.contains(part), "{part} in {info}");
    }
    let mut peer = other.connect().await;
    peer.ask("PUBLISH news hello").await;
    let received = front.answers().await.0;
    assert_eq!(received.last().unwrap(), "@+0");
    assert!(received.contains(&"hello".to_owned()), "{received:?}");
}

#[tokio::test]
async fn restored_transaction_needs_valid_watch_stamps() {
    let server = Running::start().await;
    let mut front = Front::begin(&server, b"").await;
    front.answers().await;
    let queued = front.ask("GET k\r\nMULTI\r\nSET k v\r\nGET k").await;
    assert_eq!(queued, ["$-1", "+OK", "+QUEUED", "+QUEUED", "@+4 3"]);

    let mut front = Front::begin(&server, b"MULTI\r\nSET k v\r\nGET k\r\n").await;
    assert_eq!(front.answers().await.0, ["@known", "@+0 3"]);
    assert_eq!(front.ask("EXEC").await, ["*2", "+OK", "$1", "v", "@+1"]);

    front.send(b"WATCH k\r\n").await;
    let session = front.answers().await.1.unwrap();
    let mut front = Front::begin(&server, &session).await;
    front.answers().await;
    let unchanged = front.ask("MULTI\r\nSET k w\r\nEXEC").await;
    assert_eq!(unchanged, ["+OK", "+QUEUED", "*1", "+OK", "@+3"]);

    // The previous transaction changed the key after it was stamped.
    let mut front = Front::begin(&server, &session).await;
    front.answers().await;
    let changed = front.ask("MULTI\r\nSET k w\r\nEXEC").await;
    assert_eq!(changed, ["+OK", "+QUEUED", "*-1", "@+3"]);

    // `IC.MISSED` stands for watched keys that have no stamp.
    let mut front = Front::begin(&server, b"IC.MISSED\r\n").await;
    front.answers().await;
    assert_eq!(
        front.ask("MULTI\r\nSET k w\r\nEXEC").await,
        ["+OK", "+QUEUED", "*-1", "@+3"]
    );
    assert_eq!(
        front.ask("MULTI\r\nSET k w\r\nEXEC").await,
        ["+OK", "+QUEUED", "*1", "+OK", "@+3"]
    );

    // A queued command that the front could not keep aborts the whole transaction.
    let mut front = Front::begin(&server, b"MULTI\r\nIC.REFUSE no\r\n").await;
    front.answers().await;
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    assert_eq!(front.ask("EXEC").await, [aborted, "@+1"]);
}

#[tokio::test]
async fn retry_runs_command_only_if_it_did_not_run() {
    let server = Running::after_failover().await;
    let mut front = Front::begin(&server, b"").await;
    front.answers().await;
    let before = server.committed();
    front.ask("SET k 1\r\nSET other 1").await;
    let after = server.committed();
    let latest = Version {
        counter: u64::MAX,
        ..after
    };
    let again = async |front: &mut Front, since: Version, command: &str| {
        // Consecutive retries are treated as one batch, so separate them.
        front.ask("PING").await;
        let answers = front.ask(&format!("IC.AGAIN {since}\r\n{command}")).await;
        let (mark, answer) = answers.split_last().unwrap();
        assert_eq!(mark, "@+1", "a retried command should count once");
        answer.join(" ")
    };
    assert_eq!(again(&mut front, after, "INCR k").await, ":2");
    for (since, command) in [
        (after, "INCR k"),
        (before, "DEL other"),
        (after, "SET k 9"),
        (latest, "FLUSHALL"),
        (latest, "PUBLISH a b"),
        (latest, "DEL none"),
    ] {
        let answer = again(&mut front, since, command).await;
        assert!(answer.starts_with("-INDOUBT "), "{command}: {answer}");
    }
    assert_eq!(again(&mut front, before, "GET k").await, "$1 2");
    assert_eq!(
        again(&mut front, before, "SET k 2").await,
        "+OK",
        "the key already has this value"
    );
    assert_eq!(again(&mut front, latest, "MSET k 3 new 1").await, "+OK");
    // Writes by earlier retries in the same batch do not put a command in doubt.
    let both = front
        .ask(&format!(
            "IC.AGAIN {latest}\r\nSET k 5\r\nIC.AGAIN {latest}\r\nINCR k"
        ))
        .await;
    assert_eq!(both, ["+OK", ":6", "@+2"]);
    let queued = format!("MULTI\r\nIC.AGAIN {before}\r\nINCR k\r\nIC.AGAIN {before}\r\nEXEC");
    let answers = front.ask(&queued).await;
    assert!(answers[2].starts_with("-INDOUBT "), "{answers:?}");
    assert_eq!(front.ask("GET k").await, ["$1", "6", "@+1"]);
}

#[tokio::test]
async fn retried_exec_of_lost_transaction_is_in_doubt() {
    let server = Running::start().await;
    let mut front = Front::begin(&server, b"MULTI\r\nIC.REFUSE no\r\n").await;
    front.answers().await;
    let answers = front.ask("IC.AGAIN 1-9\r\nEXEC").await;
    assert!(answers[0].starts_with("-INDOUBT "), "{answers:?}");
}

#[tokio::test]
async fn retried_read_does_not_see_later_write() {
    let server = Running::after_failover().await;
    let before = server.committed();
    server.connect().await.ask("SET k new").await;
    let after = server.committed();
    for (since, read, behind, is_in_doubt) in [
        (before, "GET k", "1 SET k new", true),
        (before, "MGET other k", "2 SET k new", true),
        (before, "GET k", "1", true),
        (after, "GET none", "1 DEL none", true),
        (after, "GET none", "1 FLUSHALL", true),
        (after, "SETNX none 1", "1 DEL none", true),
        (after, "COPY none copy", "1 DEL none", true),
        (after, "DBSIZE", "1 SET other 1", true),
        (after, "DBSIZE", "1 GET other", false),
        (after, "INCR count", "1 EXPIRE count 60", false),
        (after, "GET none", "1 SET none 1", false),
        (after, "GET k", "1 SET k newer", false),
        (before, "GET k", "1 SET other 1", false),
        (before, "GET k", "1 GET k", false),
        (before, "GET k", "1 PUBLISH k 1", false),
    ] {
        let announced = format!("IC.AHEAD {behind}\r\n");
        let mut front = Front::begin(&server, announced.as_bytes()).await;
        front.answers().await;
        let answers = front.ask(&format!("IC.AGAIN {since}\r\n{read}")).await;
        let is_refused = answers[0].starts_with("-INDOUBT ");
        assert_eq!(is_refused, is_in_doubt, "{read}, {behind}: {answers:?}");
    }
}

#[tokio::test]
async fn only_peer_restores_authenticated_session() {
    let users = b"user default on >secret ~* +@all\nuser app on >word ~* +@all";
    let accounts = Accounts::new(Users::parse(users).unwrap());
    let server = Running::with_accounts(accounts, ServerConfig::default()).await;
    let mut peer = server.connect().await;
    assert_eq!(
        peer.ask("IC.FRONT a").await,
        error("NOAUTH Authentication required.")
    );
    let refused = "WRONGPASS invalid proof of the pool secret";
    assert_eq!(peer.ask("IC.PEER nonsense").await, error(refused));
    assert_eq!(peer.ask("AUTH secret").await, simple("OK"));

    let mut front = Front::begin_as_peer(&server, b"").await;
    assert_eq!(
        front.answers().await.0,
        ["@+0"],
        "the client should not be authenticated yet"
    );
    assert!(front.ask("GET k").await[0].starts_with("-NOAUTH"));
    front.send(b"AUTH app word\r\n").await;
    let session = front.answers().await.1.unwrap();

    let mut front = Front::begin_as_peer(&server, &session).await;
    assert_eq!(front.answers().await.0, ["@known", "@+0"]);
    assert_eq!(front.ask("ACL WHOAMI").await, ["$3", "app", "@+1"]);
    // The front's client cannot switch users with `IC.USER`.
    let refused = front.ask("IC.USER default").await;
    assert!(
        refused[0].starts_with("-ERR unknown command"),
        "{refused:?}"
    );

    // Nor can it queue `IC.USER` in a transaction that the front later restores.
    let queued = [&session[..], b"MULTI\r\nIC.USER default\r\n"].concat();
    let mut front = Front::begin_as_peer(&server, &queued).await;
    front.answers().await;
    front.ask("DISCARD").await;
    assert_eq!(front.ask("ACL WHOAMI").await, ["$3", "app", "@+1"]);

    // A front that has only a user's password cannot restore the session.
    let mut front = Front::connect(&server).await;
    front.send(b"AUTH secret\r\n").await;
    front.line().await;
    let mut front = front.handshake(&session).await;
    assert_eq!(front.line().await, "@end");
}

#[tokio::test]
async fn only_peer_may_forward_certificate_name() {
    let users = b"user default on >secret ~* +@all\nuser ann on >word ~* +@all";
    let accounts = Accounts::new(Users::parse(users).unwrap());
    let server = Running::with_accounts(accounts, ServerConfig::default()).await;
    let mut front = Front::begin_as_peer(&server, b"IC.CERTIFICATE ann\r\n").await;
    front.answers().await;
    assert_eq!(front.ask("ACL WHOAMI").await, ["$3", "ann", "@+1"]);
    // If the certificate matches no user, the client must authenticate as usual.
    let mut front = Front::begin_as_peer(&server, b"IC.CERTIFICATE bob\r\n").await;
    front.answers().await;
    assert!(front.ask("GET k").await[0].starts_with("-NOAUTH"));
    // The name is not trusted from a front that has only a user's password.
    let mut front = Front::connect(&server).await;
    front.send(b"AUTH secret\r\n").await;
    front.line().await;
    let mut front = front.handshake(b"IC.CERTIFICATE ann\r\n").await;
    front.answers().await;
    assert!(front.ask("ACL WHOAMI").await[0].starts_with("-NOAUTH"));
}

#[tokio::test]
async fn peer_port_requires_pool_secret() {
    let for_peers = |it| ClientListener {
        is_for_peers: true,
        ..it
    };
    let (accounts, config) = (Accounts::default(), ServerConfig::default());
    let server = Running::with_listener(for_peers, accounts, config).await;
    for asked in ["PING", "IC.FRONT 10.0.0.1:7", "IC.PEER nonsense\r\nPING"] {
        let mut front = Front::connect(&server).await;
        front.send(format!("{asked}\r\n").as_bytes()).await;
        let mut line = front.line().await;
        if line.starts_with("-WRONGPASS") {
            line = front.line().await;
        }
        assert_eq!(line, CLOSED, "{asked}");
    }
    let mut front = Front::begin_as_peer(&server, b"").await;
    front.answers().await;
    assert_eq!(front.ask("PING").await, ["+PONG", "@+1"]);
}

#[tokio::test]
async fn front_handshake_completes_during_pause() {
    let server = Running::start().await;
    server
        .connect()
        .await
        .ask("CLIENT PAUSE 9999999 WRITE")
        .await;
    let mut front = Front::begin(&server, b"").await;
    front.answers().await;
    // During a pause, the proxy first sends a mark for the commands answered so far.
    assert_eq!(front.ask("CLIENT UNPAUSE").await, ["@+0"]);
    assert_eq!(front.answers().await.0, ["+OK", "@+1"]);
}

#[tokio::test]
async fn shutdown_sends_away_mark() {
    let server = Running::start().await;
    let mut front = Front::begin(&server, b"").await;
    front.answers().await;
    front.ask("SET k v").await;
    server.shutdown.cancel();
    while front.line().await != "@away" {}
    assert_eq!(front.line().await, CLOSED);
}

#[tokio::test]
async fn front_commands_are_unknown_to_ordinary_clients() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    assert_eq!(peer.ask("SET k v").await, simple("OK"));
    assert_eq!(peer.ask("GET k").await, bulk("v"));
    for own in [
        "IC.BEGIN",
        "IC.AGAIN 1-1",
        "IC.USER default",
        "IC.CERTIFICATE default",
        "IC.MISSED",
    ] {
        let refused = format!("{:?}", peer.ask(own).await);
        assert!(refused.contains("ERR unknown command"), "{refused}");
    }
    peer.until_closed_after_quit().await;
}

#[tokio::test]
async fn restoring_settings_and_users_needs_permission() {
    let first = Running::start().await;
    let mut admin = first.connect().await;
    admin.ask("CONFIG SET slowlog-max-len 7").await;
    let settings = Front::begin(&first, b"").await.answers().await.1.unwrap();
    admin
        .ask("ACL SETUSER app on >secret ~app:* +get (~b +set)")
        .await;
    assert!(
        Front::begin(&first, b"")
            .await
            .answers()
            .await
            .0
            .contains(&"@bound".into())
    );
    let all = Front::begin_as_peer(&first, b"")
        .await
        .answers()
        .await
        .1
        .unwrap();

    // The default user may not configure this proxy, whose users also differ from the first one's.
    let users = Users::parse(b"user default on nopass ~* +@all -config").unwrap();
    let other = Running::with_accounts(Accounts::new(users), ServerConfig::default()).await;
    assert_eq!(Front::begin(&other, &settings).await.line().await, "@end");
    assert_eq!(
        Front::begin_as_peer(&other, &all).await.line().await,
        "@end"
    );
    assert!(matches!(
        other.connect().await.ask("AUTH app secret").await,
        BytesFrame::Error(_)
    ));

    let next = Running::start().await;
    assert_eq!(Front::begin(&next, &all).await.line().await, "@end");
    Front::begin_as_peer(&next, &all).await.answers().await;
    let mut client = next.connect().await;
    for question in ["CONFIG GET slowlog-max-len", "ACL LIST"] {
        assert_eq!(client.ask(question).await, admin.ask(question).await);
    }

    // Restoring an older session does not undo newer changes.
    client.ask("CONFIG SET slowlog-max-len 9").await;
    client.ask("ACL DELUSER app").await;
    Front::begin_as_peer(&next, &all).await.answers().await;
    let expected = BytesFrame::Array(vec![bulk("slowlog-max-len"), bulk("9")]);
    assert_eq!(client.ask("CONFIG GET slowlog-max-len").await, expected);
    assert_eq!(client.ask("ACL GETUSER app").await, BytesFrame::Null);
}
