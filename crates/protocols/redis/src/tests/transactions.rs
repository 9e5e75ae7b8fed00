//! Tests of transactions with concurrent clients, large values and an unavailable cache.

use std::time::Instant;

use redis_protocol::resp2::types::BytesFrame;

use super::harness::{Running, assert_ttl, bulk, error, request, simple};
use crate::fixture::RECOVERY;

#[tokio::test]
async fn write_to_watched_key_aborts_transaction() {
    let server = Running::start().await;
    let (mut one, mut other) = (server.connect().await, server.connect().await);
    for (meanwhile, is_run) in [("SET k 2", false), ("GET k", true), ("SET other 2", true)] {
        one.prepare("SET k 1").await;
        one.prepare("WATCH k").await;
        other.prepare(meanwhile).await;
        one.prepare("MULTI").await;
        one.prepare("SET k 3").await;
        let ran = BytesFrame::Array(vec![simple("OK")]);
        let expected = if is_run { ran } else { BytesFrame::Null };
        assert_eq!(one.ask("EXEC").await, expected, "{meanwhile}");
    }
}

#[tokio::test]
async fn queued_large_values_are_visible_only_after_exec() {
    let server = Running::start().await;
    let (mut one, mut other) = (server.connect().await, server.connect().await);
    let (first, second) = (vec![b'a'; 300_000], vec![b'b'; 200_000]);
    one.ask_args(&[b"SET", b"k", &first]).await;
    let commands: [&[&[u8]]; 7] = [
        &[b"MULTI"],
        &[b"GET", b"k"],
        &[b"SET", b"k", &second, b"EX", b"100"],
        &[b"GET", b"k"],
        &[b"MSET", b"x", b"1", b"y", &second],
        &[b"STRLEN", b"y"],
        &[b"GET", b"none"],
    ];
    let start = Instant::now();
    for command in commands {
        one.ask_args(command).await;
    }
    assert_eq!(other.ask("GET k").await, bulk(first.clone()));
    assert_eq!(other.ask("GET x").await, BytesFrame::Null);
    let expected = vec![
        bulk(first),
        simple("OK"),
        bulk(second.clone()),
        simple("OK"),
        BytesFrame::Integer(200_000),
        BytesFrame::Null,
    ];
    assert_eq!(one.ask("EXEC").await, BytesFrame::Array(expected));
    assert_eq!(other.ask("GET y").await, bulk(second));
    assert_ttl(&other.ask("TTL k").await, 100, start);
}

#[tokio::test]
async fn transaction_may_queue_megabytes_of_values() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let value = vec![b'x'; 50_000];
    let mut requests = request(&[b"MULTI"]);
    for number in 0..100 {
        requests.extend(request(&[b"SET", format!("k{number}").as_bytes(), &value]));
    }
    requests.extend(request(&[b"EXEC"]));
    peer.send(&requests).await;
    assert_eq!(peer.reply().await, Some(simple("OK")));
    for number in 0..100 {
        assert_eq!(peer.reply().await, Some(simple("QUEUED")), "{number}");
    }
    let stored = BytesFrame::Array(vec![simple("OK"); 100]);
    assert_eq!(peer.reply().await, Some(stored));
    assert_eq!(peer.ask("GET k99").await, bulk(value));
}

#[tokio::test]
async fn exec_fails_during_recovery() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    peer.prepare("MULTI").await;
    peer.prepare("SET k v").await;
    // The cache stays closed, because nothing runs the recovery.
    server.cache.cache.prepare_recovery(1, RECOVERY);
    let BytesFrame::Error(refused) = peer.ask("EXEC").await else {
        panic!("EXEC should fail");
    };
    assert!(refused.starts_with("LOADING"), "{refused}");
    assert_eq!(peer.ask("EXEC").await, error("ERR EXEC without MULTI"));
}

#[tokio::test]
async fn exec_with_writes_is_rejected_over_maxmemory() {
    let server = Running::start().await;
    let (mut one, mut other) = (server.connect().await, server.connect().await);
    for (queued, is_run) in [("GET k", true), ("SET k v", false)] {
        one.prepare("MULTI").await;
        one.prepare(queued).await;
        other.prepare("CONFIG SET maxmemory 1").await;
        let ran = one.ask("EXEC").await;
        match ran {
            BytesFrame::Array(_) => assert!(is_run, "{queued}"),
            ran => assert!(
                !is_run && format!("{ran:?}").contains("EXECABORT"),
                "{ran:?}"
            ),
        }
        other.prepare("CONFIG SET maxmemory 0").await;
        assert_eq!(one.ask("GET k").await, BytesFrame::Null);
    }
}
