//! Tests of streaming large values, including transfers that fail midway.

use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt;
use redis_protocol::resp2::types::BytesFrame;

use super::harness::{Peer, Running, assert_ttl, bulk, error, request, simple};
use crate::{
    fixture::{Sizes, TestCache, eventually},
    value::read::{Found, Part, Read, Reading, read_to_end},
};

const TOO_LONG: &str = "ERR string exceeds maximum allowed size (max-object-bytes)";

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

fn value(length: usize) -> Vec<u8> {
    (0..length as u32).map(|index| (index / 3) as u8).collect()
}

/// Starts a server whose node holds 4 MiB.
async fn with_small_node() -> Running {
    Running::with_sizes(Sizes {
        node: 4 << 20,
        ..Sizes::default()
    })
    .await
}

/// Starts a server that reads even small values from its node.
async fn without_hot_cache() -> Running {
    Running::with_sizes(Sizes {
        hot_cache: 0,
        ..Sizes::default()
    })
    .await
}

async fn get(peer: &mut Peer, key: &str) -> BytesFrame {
    peer.ask(&format!("GET {key}")).await
}

#[tokio::test]
async fn values_of_any_length_round_trip() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    for length in [0, 1, 4_096, 65_536, 65_537, 100_000, 3_000_001] {
        let value = value(length);
        assert_eq!(
            peer.ask_args(&[b"SET", b"k", &value]).await,
            simple("OK"),
            "{length}"
        );
        assert_eq!(get(&mut peer, "k").await, bulk(value), "{length}");
    }
}

#[tokio::test]
async fn options_after_large_value_are_applied() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let (old, new) = (value(200_000), value(300_000));
    let start = Instant::now();
    assert_eq!(
        peer.ask_args(&[b"SET", b"k", &old, b"EX", b"100"]).await,
        simple("OK")
    );
    assert_ttl(&peer.ask("TTL k").await, 100, start);
    assert_eq!(
        peer.ask_args(&[b"SET", b"k", &new, b"NX"]).await,
        BytesFrame::Null
    );
    assert_eq!(
        peer.ask_args(&[b"SET", b"k", &new, b"XX", b"GET"]).await,
        bulk(old)
    );
    assert_eq!(peer.ask("TTL k").await, BytesFrame::Integer(-1));
    assert_eq!(get(&mut peer, "k").await, bulk(new));
}

#[tokio::test]
async fn large_set_is_blind_unless_options_need_old_value() {
    // The node has no space for two such values, and only a blind write may evict the old one.
    let server = with_small_node().await;
    let mut peer = server.connect().await;
    let large = value(2_500_000);
    assert_eq!(peer.ask_args(&[b"SET", b"k", &large]).await, simple("OK"));
    for (options, is_blind) in [
        (&[][..], true),
        (&[&b"EX"[..], b"100"], true),
        (&[b"XX"], false),
        (&[b"GET"], false),
        (&[b"KEEPTTL"], false),
        (&[b"EX", b"100", b"XX"], false),
    ] {
        let set = [&[&b"SET"[..], b"k", &large], options].concat();
        let reply = peer.ask_args(&set).await;
        let expected = if is_blind { simple("OK") } else { error(OOM) };
        assert!(reply == expected, "{options:?}");
    }
}

#[tokio::test]
async fn connection_survives_large_set_with_bad_options() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let (large, options) = (value(200_000), value(70_000));
    let long = value(300_000);
    for (args, expected) in [
        (
            &[&b"SET"[..], b"k", &large, b"NX", b"XX"][..],
            "ERR syntax error",
        ),
        (
            &[b"SET", b"k", &large, b"EX", b"x"],
            "ERR value is not an integer or out of range",
        ),
        (
            &[b"SET", b"k", &large, b"EX", b"0"],
            "ERR invalid expire time in 'set' command",
        ),
        (&[b"SET", b"k", &large, &options, b"XX"], "ERR syntax error"),
        (&[b"SET", b"k", b"small", &options], "ERR syntax error"),
        (
            &[b"SET", &long, &large],
            "ERR key exceeds maximum allowed size (261120 bytes)",
        ),
    ] {
        assert_eq!(peer.ask_args(args).await, error(expected));
        assert_eq!(get(&mut peer, "k").await, BytesFrame::Null);
    }
}

#[tokio::test]
async fn connection_survives_oversized_value() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let refused = peer
        .ask_args(&[
            b"SET",
            b"k",
            &value(Sizes::default().max_object as usize + 1),
        ])
        .await;
    assert_eq!(refused, error(TOO_LONG));
    assert_eq!(peer.ask("PING").await, simple("PONG"));
}

#[tokio::test]
async fn connection_survives_upload_that_does_not_fit() {
    let server = with_small_node().await;
    let mut peer = server.connect().await;
    let refused = peer
        .ask_args(&[b"SET", b"k", &value(5_000_000), b"EX", b"9"])
        .await;
    assert_eq!(refused, error(OOM));
    assert_eq!(get(&mut peer, "k").await, BytesFrame::Null);
}

#[tokio::test]
async fn connection_survives_upload_that_fails_midway() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let set = request(&[b"SET", b"k", &value(2_000_000), b"EX", b"9"]);
    let received = || server.state.observer.stats().input_bytes_total;
    for sent in [300_000, 1_900_000] {
        peer.prepare("SET earlier v").await;
        let mut write = server.cache.write_of(b"earlier").await;
        write.sequence += 1;
        let before = received();
        peer.send(&set[..sent]).await;
        eventually("the upload begins", || received() > before).await;
        server.cache.keyspace.abort_write(write);
        peer.send(&set[sent..]).await;
        let reply = peer.reply().await;
        assert!(matches!(reply, Some(BytesFrame::Error(_))), "{reply:?}");
        assert_eq!(get(&mut peer, "k").await, BytesFrame::Null);
    }
}

#[tokio::test]
async fn disconnect_during_upload_stores_nothing() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let set = request(&[b"SET", b"k", &value(500_000)]);
    peer.send(&set[..400_000]).await;
    assert_eq!(peer.shutdown_and_read().await, b"");
    assert_eq!(
        server.connect().await.ask("EXISTS k").await,
        BytesFrame::Integer(0)
    );
}

#[tokio::test]
async fn lost_value_is_a_miss() {
    let server = without_hot_cache().await;
    let mut peer = server.connect().await;
    for (command, expected) in [
        ("GET k", BytesFrame::Null),
        ("GETRANGE k 0 -1", bulk("")),
        ("SET k other GET", BytesFrame::Null),
    ] {
        peer.prepare("SET k value").await;
        server.cache.lose(server.cache.write_of(b"k").await);
        assert_eq!(peer.ask(command).await, expected, "{command}");
    }
}

#[tokio::test]
async fn read_failure_before_first_byte_is_an_error() {
    let mut server = without_hot_cache().await;
    let mut peer = server.connect().await;
    peer.prepare("SET k value").await;
    server.cache.kill_node().await;
    let reply = get(&mut peer, "k").await;
    assert!(
        matches!(&reply, BytesFrame::Error(text) if text.starts_with("TRYAGAIN")),
        "{reply:?}"
    );
    assert_eq!(peer.ask("PING").await, simple("PONG"));
}

#[tokio::test]
async fn read_failure_midway_closes_connection() {
    // Far more than socket buffers and read-ahead can hold.
    const LENGTH: usize = 64_000_000;
    let server = Running::with_sizes(Sizes {
        max_object: LENGTH as u64,
        ..Sizes::default()
    })
    .await;
    let mut peer = server.connect().await;
    peer.ask_args(&[b"SET", b"k", &vec![7; LENGTH]]).await;
    let write = server.cache.write_of(b"k").await;
    peer.send(b"GET k\r\nPING\r\n").await;
    peer.until_reply_starts().await;
    server.cache.lose(write);
    let received = peer.until_closed().await;
    assert!(received.starts_with(b"$64000000\r\n") && received.len() < LENGTH);
    server.until_no_clients().await;
    assert_eq!(server.closed("aborted_reply"), 1);
    assert_eq!(server.calls("get", "error"), 1);
    assert_eq!(server.calls_of_size("get", "256MiB"), 1);
}

#[tokio::test]
async fn pipeline_mixes_small_and_large_values() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let large = value(300_000);
    let mut requests = Vec::new();
    for _ in 0..5 {
        requests.extend(request(&[b"SET", b"small", b"1"]));
        requests.extend(request(&[b"SET", b"large", &large]));
        requests.extend(request(&[b"GET", b"small"]));
        requests.extend(request(&[b"STRLEN", b"large"]));
    }
    peer.send(&requests).await;
    for _ in 0..5 {
        assert_eq!(peer.reply().await, Some(simple("OK")));
        assert_eq!(peer.reply().await, Some(simple("OK")));
        assert_eq!(peer.reply().await, Some(bulk("1")));
        assert_eq!(peer.reply().await, Some(BytesFrame::Integer(300_000)));
    }
}

#[tokio::test]
async fn non_streaming_commands_buffer_large_arguments() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let (large, huge) = (value(100_000), value(2_000_000));
    for value in [&large, &huge] {
        assert!(peer.ask_args(&[b"ECHO", value]).await == bulk(value.clone()));
    }
    let refused = error("ERR arguments exceed the memory available for client queries");
    assert_eq!(peer.ask_args(&[&huge, b"x"]).await, refused);
    assert_eq!(peer.ask_args(&[b"GET", &large]).await, BytesFrame::Null);
    assert_eq!(
        peer.ask_args(&[b"GET", b"k", &huge]).await,
        error("ERR wrong number of arguments for 'get' command")
    );
    assert_eq!(peer.ask("PING").await, simple("PONG"));
}

#[tokio::test]
async fn read_retries_lookup_if_value_was_replaced() {
    let server = without_hot_cache().await;
    let (mut peer, keyspace) = (server.connect().await, &server.cache.keyspace);
    let key = &Bytes::from("k");
    for length in [5, 500, 300_000] {
        let (old, new) = (vec![b'x'; length], value(length));
        for (part, expected) in [(Part::All, &new[..]), (Part::Between(0, 3), &new[..4])] {
            peer.ask_args(&[b"SET", key, &old]).await;
            let write = server.cache.write_of(key).await;
            let find = async || match (Read { key, part }).find(keyspace).await.unwrap() {
                Found::Stored(readable) => readable,
                Found::Nothing { .. } => panic!("the key has no value"),
            };
            let (current, kept) = (find().await, find().await.pinned());
            peer.ask_args(&[b"SET", key, &new]).await;
            server.cache.lose(write);

            let Reading::Stream(stream) = current.begin(keyspace).await else {
                panic!("the new value of {length} bytes was not read");
            };
            assert!(read_to_end(stream).await.unwrap() == expected, "{length}");
            // A read that must return the old value, as for `SET` with `GET`, fails instead.
            assert!(matches!(kept.begin(keyspace).await, Reading::Done(Err(_))));
        }
    }
}

#[tokio::test]
async fn keyspace_lookups_complete_immediately() {
    let keyspace = &TestCache::start(Sizes::default()).await.keyspace;
    assert_eq!(keyspace.stat(b"k").now_or_never().unwrap().unwrap(), None);
    assert_eq!(keyspace.key_count().now_or_never().unwrap().unwrap(), 0);
    let found = keyspace.find(b"k").now_or_never().unwrap().unwrap();
    assert!(found.is_none());
}
