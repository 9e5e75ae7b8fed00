//! Tests of clients that read their replies late or never.

use std::time::Duration;

use infinicache_connection::Timeouts;
use infinicache_engine::WriteOptions;

use super::harness::{Peer, Running, bulk, request, simple};
use crate::settings::ServerConfig;

/// Returns a value of `length` bytes that starts with `number`.
fn value(number: usize, length: usize) -> Vec<u8> {
    let mut value = number.to_string().into_bytes();
    value.resize(length, b'.');
    value
}

/// Sends `sets` values, each followed by `gets` reads of it, before reading any reply.
async fn pipeline_is_answered(peer: &mut Peer, sets: usize, gets: usize, length: usize) {
    for number in 0..sets {
        let set = request(&[b"SET", b"k", &value(number, length)]);
        peer.send(&[set, b"GET k\r\n".repeat(gets)].concat()).await;
    }
    for number in 0..sets {
        assert_eq!(peer.reply().await, Some(simple("OK")), "{number}");
        let expected = Some(bulk(value(number, length)));
        for _ in 0..gets {
            assert!(peer.reply().await == expected, "{number}");
        }
    }
}

#[tokio::test]
async fn client_may_send_whole_pipeline_before_reading() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    for (sets, gets, length) in [(10, 1, 1 << 20), (300, 1, 50_000), (1_000, 100, 100)] {
        pipeline_is_answered(&mut peer, sets, gets, length).await;
    }
    peer.until_closed_after_quit().await;
}

#[tokio::test]
async fn replies_are_sent_in_full_after_half_close() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    let large = value(1, 9_000_000);
    assert_eq!(peer.ask_args(&[b"SET", b"k", &large]).await, simple("OK"));
    peer.send(&b"GET k\r\n".repeat(10)).await;
    let received = peer.shutdown_and_read().await;
    assert_eq!(
        received.len(),
        10 * (b"$9000000\r\n\r\n".len() + large.len())
    );
}

#[tokio::test]
async fn client_that_never_reads_is_disconnected() {
    let timeouts = Timeouts {
        stall: Duration::from_millis(200),
        idle: None,
    };
    let config = ServerConfig {
        timeouts,
        ..ServerConfig::default()
    };
    let server = Running::start_with(config).await;
    // Bypass the server, whose short stall timeout could also interrupt the upload.
    let large = value(1, 9_000_000);
    let keyspace = &server.cache.keyspace;
    let stored = keyspace.put(b"k", large.into(), WriteOptions::default());
    stored.await.unwrap();
    let mut peer = server.connect().await;
    while peer.try_send(&b"GET k\r\n".repeat(1_000)).await {}
    server.until_no_clients().await;
    assert_eq!(server.closed("stalled"), 1);
}
