//! Tests of the size and memory limits on commands and replies.

use redis_protocol::resp2::types::BytesFrame;

use super::harness::{Running, bulk, error, request, simple};
use crate::{acl::accounts::Accounts, arguments::MAX_KEY, settings::ServerConfig};

const KEY_TOO_LONG: &str = "ERR key exceeds maximum allowed size (261120 bytes)";

/// Returns `count` keys of `length` bytes that differ only in their last 8 bytes.
fn keys(count: usize, length: usize) -> Vec<Vec<u8>> {
    let key = |number| [vec![b'.'; length - 8], format!("{number:08}").into_bytes()].concat();
    (0..count).map(key).collect()
}

fn command<'a>(name: &'a str, args: &'a [Vec<u8>]) -> Vec<&'a [u8]> {
    let args = args.iter().map(|arg| &arg[..]);
    [name.as_bytes()].into_iter().chain(args).collect()
}

#[tokio::test]
async fn keys_of_maximum_length_are_accepted() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let keys = keys(4, MAX_KEY);
    let [a, b, c, d] = [0, 1, 2, 3].map(|at| &keys[at][..]);
    let large = vec![7; 100_000];
    assert_eq!(peer.ask_args(&[b"SET", a, b"1"]).await, simple("OK"));
    assert_eq!(peer.ask_args(&[b"SET", b, &large]).await, simple("OK"));
    let many = [b"MSET", c, &large, b"short", &large, d, b"4"];
    assert_eq!(peer.ask_args(&many).await, simple("OK"));
    assert_eq!(peer.ask_args(&[b"GET", a]).await, bulk("1"));
    assert_eq!(peer.ask_args(&[b"GET", c]).await, bulk(large.clone()));
    let expected = [bulk("1"), bulk(large.clone()), bulk(large), bulk("4")];
    let found = peer.ask_args(&command("MGET", &keys)).await;
    assert!(found == BytesFrame::Array(expected.into()));
    let deleted = peer.ask_args(&command("DEL", &keys)).await;
    assert_eq!(deleted, BytesFrame::Integer(4));
}

#[tokio::test]
async fn commands_accept_100_000_keys() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let keys = keys(100_000, 50);
    for key in keys.iter().step_by(10_000) {
        peer.ask_args(&[b"SET", key, b"value"]).await;
    }
    for (name, expected) in [("EXISTS", 10), ("TOUCH", 10), ("UNLINK", 10), ("DEL", 0)] {
        let found = peer.ask_args(&command(name, &keys)).await;
        assert_eq!(found, BytesFrame::Integer(expected), "{name}");
    }
}

#[tokio::test]
async fn oversized_argument_is_rejected_before_it_arrives() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let long = vec![b'.'; MAX_KEY + 1];
    for args in [
        &[&b"GET"[..], &long][..],
        &[b"DEL", b"k", &long, b"k"],
        &[b"SET", &long, b"v"],
        &[b"MSET", b"k", b"v", &long, b"v"],
    ] {
        let mut begun = request(args);
        let header = b"$261121\r\n";
        let at = begun.windows(header.len()).position(|it| it == header);
        let rest = begun.split_off(at.unwrap() + header.len());
        peer.send(&begun).await;
        assert_eq!(peer.reply().await, Some(error(KEY_TOO_LONG)));
        peer.send(&rest).await;
        assert_eq!(peer.ask("PING").await, simple("PONG"));
    }
    for begun in [
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$18253611008\r\n",
        "*2\r\n$4\r\nECHO\r\n$18253611008\r\n",
        "*3\r\n$6\r\nAPPEND\r\n$1\r\nk\r\n$18253611008\r\n",
    ] {
        let mut peer = server.connect().await;
        peer.send(begun.as_bytes()).await;
        let refused = peer.reply().await;
        assert!(matches!(refused, Some(BytesFrame::Error(_))), "{refused:?}");
    }
}

#[tokio::test]
async fn aborted_transaction_releases_its_memory() {
    let server = Running::start().await;
    let (mut one, mut other) = (server.connect().await, server.connect().await);
    one.prepare("MULTI").await;
    let long = vec![b'.'; 1 << 20];
    let mut queued = 0;
    while one.ask_args(&[b"APPEND", b"k", &long]).await == simple("QUEUED") {
        queued += 1;
        assert!(queued < 96);
    }
    assert!(queued > 90, "only {queued} commands were queued");
    assert_eq!(
        one.ask_args(&[b"APPEND", b"k", &long]).await,
        simple("QUEUED")
    );
    let keys = keys(1_000_000, 8);
    assert_eq!(
        other.ask_args(&command("EXISTS", &keys)).await,
        BytesFrame::Integer(0)
    );
    let BytesFrame::Error(refused) = one.ask("EXEC").await else {
        panic!("EXEC should fail");
    };
    assert!(refused.starts_with("EXECABORT"), "{refused}");
}

#[tokio::test]
async fn unread_replies_count_against_reply_memory() {
    const LENGTH: usize = 40 << 20;
    let server = Running::start().await;
    let long = request(&[b"ECHO", &vec![b'.'; LENGTH]]);
    let mut unread = Vec::new();
    for _ in 0..2 {
        let mut peer = server.connect().await;
        peer.send(&long).await;
        peer.send(b"PING\r\n").await;
        peer.until_reply_starts().await;
        unread.push(peer);
    }
    let mut other = server.connect().await;
    other.send(&long).await;
    let refused = "ERR reply exceeds the memory available for client replies";
    assert_eq!(other.reply().await, Some(error(refused)));
    for peer in &mut unread {
        assert!(
            matches!(peer.reply().await, Some(BytesFrame::BulkString(it)) if it.len() == LENGTH)
        );
        assert_eq!(peer.reply().await, Some(simple("PONG")));
    }
    other.send(&long).await;
    assert!(matches!(
        other.reply().await,
        Some(BytesFrame::BulkString(_))
    ));
}

/// Sends `bytes` on a new, unauthenticated connection, and returns the server's response.
async fn send_unauthenticated(server: &Running, bytes: &[u8]) -> String {
    let mut peer = server.connect().await;
    peer.send(bytes).await;
    String::from_utf8(peer.shutdown_and_read().await).unwrap()
}

#[tokio::test]
async fn unauthenticated_client_has_lower_limits() {
    let accounts = Accounts::default();
    accounts.set_default_password(b"secret");
    let server = Running::with_accounts(accounts, ServerConfig::default()).await;
    assert_eq!(
        send_unauthenticated(&server, b"*11\r\n").await,
        "-ERR Protocol error: unauthenticated multibulk length\r\n"
    );
    assert_eq!(
        send_unauthenticated(&server, b"*2\r\n$4\r\nECHO\r\n$16385\r\n").await,
        "-ERR Protocol error: unauthenticated bulk length\r\n"
    );
    let mut peer = server.connect().await;
    let auth = request(&[b"AUTH", b"secret"]);
    let set = request(&[b"SET", b"k", &[7; 100_000]]);
    peer.send(&[auth, set].concat()).await;
    assert_eq!(peer.reply().await, Some(simple("OK")));
    assert_eq!(peer.reply().await, Some(simple("OK")));
}
