//! Tests that Redis clients can neither see nor enter the hidden databases.

use infinicache_wire::front::prove;
use redis_protocol::resp2::types::BytesFrame::{self, Array, BulkString, Integer, Null};

use super::{
    access::with_user,
    harness::{Peer, Running, bulk, error, simple},
};
use crate::fixture::secret;

async fn in_uploads(server: &Running) -> Peer {
    let mut peer = server.connect().await;
    assert_eq!(peer.ask("IC.SELECT UPLOADS").await, simple("OK"));
    peer
}

fn text(reply: &BytesFrame) -> String {
    format!("{reply:?}")
}

#[tokio::test]
async fn redis_commands_do_not_see_hidden_keys() {
    let server = Running::start().await;
    let [mut client, mut monitor, mut subscriber] = [
        server.connect().await,
        server.connect().await,
        server.connect().await,
    ];
    client.prepare("CONFIG SET slowlog-log-slower-than 0").await;
    client
        .prepare("CONFIG SET notify-keyspace-events KEA")
        .await;
    subscriber.prepare("PSUBSCRIBE *").await;
    assert_eq!(monitor.ask("MONITOR").await, simple("OK"));

    let mut hidden = in_uploads(&server).await;
    for line in [
        "SET private 1",
        "EXPIRE private 1000",
        "COPY private private2",
        "DEL private2",
        "IC.LOCATE private",
        "IC.KEYS private 9",
    ] {
        let reply = hidden.ask(line).await;
        assert!(
            !matches!(reply, BytesFrame::Error(_) | Null | Integer(0)),
            "{line}: {reply:?}"
        );
    }
    client.prepare("SET public 1").await;
    assert!(text(&monitor.reply().await.unwrap()).contains("public"));
    assert!(text(&subscriber.reply().await.unwrap()).contains("public"));
    assert_eq!(client.ask("FLUSHDB").await, simple("OK"));
    for line in [
        "KEYS *",
        "SCAN 0",
        "RANDOMKEY",
        "SLOWLOG GET -1",
        "CLIENT LIST",
        "IC.KEYS p 9",
    ] {
        assert!(!text(&client.ask(line).await).contains("private"), "{line}");
    }
    assert!(text(&client.ask("SLOWLOG GET -1").await).contains("public"));
    assert!(!text(&client.ask("INFO keyspace").await).contains("keys="));
    assert_eq!(client.ask("DBSIZE").await, Integer(0));
    for key in [&b"private"[..], b"\0\x10private"] {
        assert_eq!(client.ask_args(&[b"GET", key]).await, Null);
    }
    client.prepare("SET public 1").await;
    for line in [
        "SELECT 16",
        "MOVE public 16",
        "COPY public x DB 17",
        "IC.LOCATE private RANGE 0 1 DB 16",
    ] {
        assert_eq!(
            client.ask(line).await,
            error("ERR DB index is out of range"),
            "{line}"
        );
    }
    assert_eq!(hidden.ask("GET private").await, bulk("1"));
    assert_eq!(hidden.ask("GET public").await, Null);
}

#[tokio::test]
async fn flushall_clears_hidden_databases() {
    let server = Running::start().await;
    let (mut client, mut hidden) = (server.connect().await, in_uploads(&server).await);
    for flush in ["FLUSHALL SYNC", "FLUSHALL ASYNC"] {
        for number in 0..20 {
            hidden.prepare(&format!("SET k{number} 1")).await;
        }
        assert_eq!(client.ask(flush).await, simple("OK"));
        assert_eq!(hidden.ask("IC.KEYS k 9").await, bulk(""));
        assert_eq!(hidden.ask("DEL k1").await, Integer(0));
    }
}

#[tokio::test]
async fn hidden_connection_runs_only_key_commands() {
    let server = Running::start().await;
    let mut hidden = in_uploads(&server).await;
    for line in [
        "SELECT 0",
        "RESET",
        "AUTH a b",
        "MULTI",
        "EVAL return 0",
        "SCAN 0",
        "APPEND k v",
        "FLUSHDB",
        "IC.FRONT a",
    ] {
        let refused = error("ERR this command is not allowed in a hidden database");
        assert_eq!(hidden.ask(line).await, refused, "{line}");
    }
}

#[tokio::test]
async fn uploads_require_all_keys_and_mirrors_the_pool_secret() {
    for rules in ["~app:* +@all", "%R~* +@all", "~* +@all -ic.select"] {
        let (_server, _admin, mut user) = with_user(rules).await;
        assert!(
            text(&user.ask("IC.SELECT UPLOADS").await).contains("NOPERM"),
            "{rules}"
        );
    }
    let (server, mut admin, mut user) = with_user("~* +@all").await;
    assert_eq!(user.ask("IC.SELECT UPLOADS").await, simple("OK"));
    let needs_secret = error("NOPERM this database requires the pool secret");
    assert_eq!(user.ask("ic.select mirrors").await, needs_secret);
    assert_eq!(admin.ask("IC.SELECT MIRRORS").await, needs_secret);
    let script = b"return redis.call('IC.SELECT', 'UPLOADS')";
    assert!(text(&admin.ask_args(&[b"EVAL", script, b"0"]).await).contains("not allowed"));
    admin.prepare("ACL SETUSER app resetkeys ~app:*").await;
    assert_eq!(user.reply().await, None);

    for is_front in [false, true] {
        let mut peer = server.connect().await;
        let BulkString(challenge) = peer.ask("IC.PEER").await else {
            panic!("expected a challenge");
        };
        let proof = format!("IC.PEER {}", prove(&secret(), &challenge));
        assert_eq!(peer.ask(&proof).await, simple("OK"));
        if is_front {
            peer.prepare("IC.FRONT 127.0.0.1:1").await;
            peer.send(b"IC.BEGIN\r\nIC.SELECT MIRRORS\r\n").await;
            let replies = peer.shutdown_and_read().await;
            let replies = String::from_utf8_lossy(&replies);
            assert!(replies.contains("requires the pool secret"), "{replies}");
        } else {
            assert_eq!(peer.ask("IC.SELECT MIRRORS").await, simple("OK"));
            assert_eq!(peer.ask("SET k v").await, simple("OK"));
        }
    }
    assert_eq!(in_uploads(&server).await.ask("GET k").await, Null);
    assert_eq!(admin.ask("KEYS *").await, Array(Vec::new()));
}

#[tokio::test]
async fn conditional_delete_stays_in_its_database() {
    let server = Running::start().await;
    let (mut client, mut hidden) = (server.connect().await, in_uploads(&server).await);
    client.prepare("SET name public").await;
    hidden.prepare("SET name private").await;

    let delete = format!("IC.DELETE name {}", server.committed());
    assert_eq!(hidden.ask(&delete).await, Integer(1));

    assert_eq!(hidden.ask("GET name").await, Null);
    assert_eq!(client.ask("GET name").await, bulk("public"));
}
