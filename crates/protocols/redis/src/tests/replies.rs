//! Tests of replies that cannot be compared with Redis 7.0.

use std::time::Instant;

use redis_protocol::resp2::types::BytesFrame;

use super::harness::{Peer, Running, assert_ttl, bulk, error, simple};
use crate::{acl::accounts::Accounts, settings::ServerConfig};

/// Sends `line` and checks the reply. A positive `TTL` may have counted down since `start`.
async fn check_reply(peer: &mut Peer, line: &str, expected: BytesFrame, start: Instant) {
    let reply = peer.ask(line).await;
    match expected {
        BytesFrame::Integer(seconds @ 1..) if line.starts_with("TTL ") => {
            assert_ttl(&reply, seconds, start);
        }
        expected => assert_eq!(reply, expected, "{line}"),
    }
}

#[tokio::test]
async fn client_handshake_commands_are_supported() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    for line in [
        "CLIENT SETNAME worker",
        "CLIENT SETINFO LIB-NAME redis-py",
        "CLIENT SETINFO LIB-VER 8.1",
        "CLIENT NO-EVICT on",
        "CLIENT NO-TOUCH on",
        "SELECT 1",
    ] {
        assert_eq!(peer.ask(line).await, simple("OK"), "{line}");
    }
    let BytesFrame::Array(hello) = peer.ask("HELLO 2 AUTH default x SETNAME other").await else {
        panic!("HELLO should return an array");
    };
    assert_eq!(hello.len(), 14);
    assert_eq!(peer.ask("CLIENT GETNAME").await, bulk("other"));

    let BytesFrame::BulkString(info) = peer.ask("CLIENT INFO").await else {
        panic!("CLIENT INFO should return a bulk string");
    };
    let info = String::from_utf8(info.to_vec()).unwrap();
    assert!(
        info.contains(" name=other ") && info.contains(" lib-name=redis-py lib-ver=8.1"),
        "{info}"
    );
}

#[tokio::test]
async fn commands_require_authentication() {
    let accounts = Accounts::default();
    accounts.set_default_password(b"hunter2");
    let server = Running::with_accounts(accounts.clone(), ServerConfig::default()).await;
    let mut peer = server.connect().await;
    let noauth = error("NOAUTH Authentication required.");
    let commands = [
        "SET k v",
        "GET k",
        "PING",
        "INFO",
        "DBSIZE",
        "FLUSHALL",
        "CONFIG GET *",
        "CLIENT ID",
        "COMMAND",
        "IC.NODES",
        "IC.LINK",
    ];
    for line in commands {
        assert_eq!(peer.ask(line).await, noauth, "{line}");
    }
    let BytesFrame::Error(text) = peer.ask("HELLO 2").await else {
        panic!("HELLO without AUTH should fail");
    };
    assert!(text.starts_with("NOAUTH HELLO must be called"), "{text}");

    let wrong = error("WRONGPASS invalid username-password pair or user is disabled.");
    let attempts = [
        "AUTH hunter3",
        "AUTH somebody hunter2",
        "HELLO 2 AUTH default x",
    ];
    for line in attempts {
        assert_eq!(peer.ask(line).await, wrong, "{line}");
        assert_eq!(peer.ask("PING").await, noauth, "{line}");
    }
    assert_eq!(peer.ask("AUTH hunter2").await, simple("OK"));
    assert_eq!(peer.ask("SET k v").await, simple("OK"));
    assert_eq!(peer.ask("GET k").await, bulk("v"));
}

#[tokio::test]
async fn password_change_affects_only_new_logins() {
    let accounts = Accounts::default();
    accounts.set_default_password(b"hunter2");
    let server = Running::with_accounts(accounts.clone(), ServerConfig::default()).await;
    let mut before = server.connect().await;
    let hello = before.ask("HELLO 2 AUTH default hunter2").await;
    assert!(matches!(hello, BytesFrame::Array(_)));
    accounts.set_default_password(b"hunter3");
    assert_eq!(before.ask("PING").await, simple("PONG"));
    let mut after = server.connect().await;
    let wrong = error("WRONGPASS invalid username-password pair or user is disabled.");
    assert_eq!(after.ask("AUTH hunter2").await, wrong);
    assert_eq!(after.ask("AUTH default hunter3").await, simple("OK"));
}

#[tokio::test]
async fn integer_replies_of_any_length_are_framed() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    for exponent in 3..=18 {
        let milliseconds = 10i64.pow(exponent);
        let set = format!("SET k v PX {milliseconds}");
        let start = Instant::now();
        assert_eq!(peer.ask(&set).await, simple("OK"), "{set}");
        let BytesFrame::Integer(left) = peer.ask("PTTL k").await else {
            panic!("PTTL should return an integer");
        };
        // The slack covers rounding, and the -2 for a key that expired while the process stalled.
        let least = milliseconds - start.elapsed().as_millis() as i64 - 10;
        assert!((least..=milliseconds).contains(&left), "{left}");
        assert_eq!(peer.ask("PING").await, simple("PONG"), "after {left}");
    }
}

#[tokio::test]
async fn config_get_save_is_empty() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let expected = BytesFrame::Array(vec![bulk("save"), bulk("")]);
    assert_eq!(peer.ask("CONFIG GET save").await, expected);
}

#[tokio::test]
async fn command_lists_every_command() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let BytesFrame::Integer(count) = peer.ask("COMMAND COUNT").await else {
        panic!("COMMAND COUNT should return an integer");
    };
    for (line, each) in [("COMMAND", 1), ("COMMAND INFO", 1), ("COMMAND DOCS", 2)] {
        let BytesFrame::Array(entries) = peer.ask(line).await else {
            panic!("{line} should return an array");
        };
        assert_eq!(entries.len() as i64, count * each, "{line}");
    }
}

#[tokio::test]
async fn every_command_is_counted() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    for line in ["SET k value", "GET k", "GET", "nosuch", "QUIT"] {
        peer.ask(line).await;
    }
    peer.until_closed().await;
    server.until_no_clients().await;
    for (command, result) in [
        ("set", "ok"),
        ("get", "ok"),
        ("get", "error"),
        ("unknown", "error"),
        ("quit", "ok"),
    ] {
        assert_eq!(server.calls(command, result), 1, "{command} {result}");
    }
    let figures = server.state.observer.stats();
    assert_eq!((figures.connections_total, figures.commands_total), (1, 5));
    assert_eq!(
        (figures.input_bytes_total, figures.output_bytes_total),
        (5, 5)
    );
    let commands = server.state.observer.statistics().summaries();
    let get = commands.iter().find(|it| it.name == "get").unwrap();
    assert_eq!((get.calls, get.rejected, get.failed), (1, 1, 0));
}

#[tokio::test]
async fn conditional_set_and_delete() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let (ok, null, number) = (simple("OK"), BytesFrame::Null, BytesFrame::Integer);
    let length = "ERR must be exactly 16 hexadecimal characters";
    let start = Instant::now();
    for (line, expected) in [
        ("DIGEST k", null.clone()),
        ("SET k Hello IFEQ x", null.clone()),
        ("SET k Hello IFDEQ x", null.clone()),
        ("SET k Hello IFNE x", ok.clone()),
        ("SET k hello IFEQ Hello EX 100", ok.clone()),
        ("TTL k", number(100)),
        ("DIGEST k", bulk("9555e8555c62dcfd")),
        ("SET k x IFEQ Hello GET", bulk("hello")),
        ("SET k x IFNE hello", null.clone()),
        ("SET k x IFDNE 9555E8555C62DCFD", null.clone()),
        ("SET k x IFDEQ 9555", error(length)),
        ("SET k x IFDEQ 9555e8555c62dcfd GET", bulk("hello")),
        ("SET k y IFEQ x NX", error("ERR syntax error")),
        ("SET k y IFEQ x IFNE x", error("ERR syntax error")),
        ("SET k y IFEQ", error("ERR syntax error")),
        ("DELEX k IFEQ y", number(0)),
        ("DELEX k IFNE x", number(0)),
        (
            "DELEX k NX x",
            error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"),
        ),
        ("DELEX k IFDEQ x", error(length)),
        (
            "DELEX k IFEQ",
            error("ERR wrong number of arguments for 'delex' command"),
        ),
        ("DELEX k IFEQ x", number(1)),
        ("DELEX k IFNE x", number(0)),
        ("DELEX k", number(0)),
        ("DELIFEQ k x", number(0)),
        ("SET k x", ok.clone()),
        ("DELIFEQ k y", number(0)),
        ("DELIFEQ k x", number(1)),
        ("EXISTS k", number(0)),
    ] {
        check_reply(&mut peer, line, expected, start).await;
    }
}

#[tokio::test]
async fn conditional_set_works_on_large_values() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let (before, after) = (vec![b'b'; 300_000], vec![b'a'; 2_000_000]);
    peer.ask_args(&[b"SET", b"k", &before]).await;
    let BytesFrame::BulkString(digest) = peer.ask("DIGEST k").await else {
        panic!("DIGEST should return a bulk string");
    };
    let set = async |peer: &mut Peer, option: &[u8], with: &[u8]| {
        peer.ask_args(&[b"SET", b"k", &after, option, with]).await
    };
    assert_eq!(
        set(&mut peer, b"IFEQ", &before[1..]).await,
        BytesFrame::Null
    );
    assert_eq!(set(&mut peer, b"IFDNE", &digest).await, BytesFrame::Null);
    assert_eq!(peer.ask("STRLEN k").await, BytesFrame::Integer(300_000));
    assert_eq!(set(&mut peer, b"IFDEQ", &digest).await, simple("OK"));
    assert_eq!(peer.ask("STRLEN k").await, BytesFrame::Integer(2_000_000));
}

#[tokio::test]
async fn msetex_sets_keys_with_one_expiry() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let number = BytesFrame::Integer;
    let start = Instant::now();
    for (line, expected) in [
        ("MSETEX 2 a 1 b 2 EX 100 NX", number(1)),
        ("MGET a b", BytesFrame::Array(vec![bulk("1"), bulk("2")])),
        ("TTL b", number(100)),
        ("MSETEX 2 b 3 c 4 NX", number(0)),
        ("MSETEX 2 b 3 c 4 XX", number(0)),
        ("MSETEX 2 a 5 b 6 KEEPTTL XX", number(1)),
        ("TTL a", number(100)),
        ("MSETEX 1 a 7", number(1)),
        ("TTL a", number(-1)),
        ("MSETEX 0 a 7", error("ERR invalid numkeys value")),
        ("MSETEX x a 7", error("ERR invalid numkeys value")),
        (
            "MSETEX 2 a 7 b",
            error("ERR wrong number of key-value pairs"),
        ),
        ("MSETEX 1 a 7 GET", error("ERR syntax error")),
        ("MSETEX 1 a 7 b 8", error("ERR syntax error")),
        (
            "MSETEX 1 a 7 EX 0",
            error("ERR invalid expire time in 'msetex' command"),
        ),
        (
            "COMMAND GETKEYS MSETEX 2 a 1 b 2 EX 100",
            BytesFrame::Array(vec![bulk("a"), bulk("b")]),
        ),
    ] {
        check_reply(&mut peer, line, expected, start).await;
    }
}

#[tokio::test]
async fn bitop_works_on_large_values() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let (one, other) = (vec![0x0f; 250_000], vec![0xf0; 120_000]);
    peer.ask_args(&[b"SET", b"one", &one]).await;
    peer.ask_args(&[b"SET", b"other", &other]).await;
    let length = BytesFrame::Integer(250_000);
    assert_eq!(peer.ask("BITOP OR d one other").await, length);
    let all = [vec![0xff; 120_000], vec![0x0f; 130_000]].concat();
    assert!(peer.ask("GET d").await == bulk(all));
    assert_eq!(peer.ask("BITOP DIFF d one other").await, length);
    assert!(peer.ask("GET d").await == bulk(one));
}

#[tokio::test]
async fn bitfield_works_on_large_values() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let mut value = vec![0xff; 250_000];
    peer.ask_args(&[b"SET", b"k", &value]).await;
    let answers = [-1, 255, 0].map(BytesFrame::Integer).to_vec();
    let line = "BITFIELD k SET i16 #100000 1 SET u8 7 0 GET u8 7";
    assert_eq!(peer.ask(line).await, BytesFrame::Array(answers));
    value[200_000..200_002].copy_from_slice(&[0, 1]);
    value[..2].copy_from_slice(&[0xfe, 1]);
    assert!(peer.ask("GET k").await == bulk(value));
}
