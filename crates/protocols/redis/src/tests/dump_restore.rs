//! Tests that `DUMP` and `RESTORE` payloads are compatible with Redis.

use std::time::Instant;

use redis_protocol::resp2::types::BytesFrame;

use super::{
    harness::{Peer, Running, assert_ttl, bulk, simple},
    real_redis::Redis,
};

/// Dumps `value` on one server, restores it on the other, and checks the value and its TTL.
async fn dump_and_restore(from: &mut Peer, to: &mut Peer, value: &[u8]) {
    from.ask_args(&[b"SET", b"k", value]).await;
    let BytesFrame::BulkString(payload) = from.ask("DUMP k").await else {
        panic!("DUMP should return a payload");
    };
    let restore = [b"RESTORE", &b"k"[..], b"100000", &payload, b"REPLACE"];
    let start = Instant::now();
    assert_eq!(to.ask_args(&restore).await, simple("OK"));
    let found = to.ask("GET k").await;
    assert!(found == bulk(value), "{} bytes", value.len());
    assert_ttl(&to.ask("TTL k").await, 100, start);
}

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn dump_and_restore_interoperate_with_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
    let noise: Vec<u8> = (0..70_000u32)
        .map(|it| (it.wrapping_mul(it) >> 7) as u8)
        .collect();
    let repeated = b"what comes again is written once. ".repeat(1_000);
    let values: [&[u8]; 14] = [
        b"",
        b"0",
        b"-128",
        b"-129",
        b"32768",
        b"-2147483648",
        b"2147483648",
        b"007",
        b"text",
        &[7; 64],
        &[7; 300_000],
        &repeated,
        &noise[..20_000],
        &noise,
    ];
    for value in values {
        dump_and_restore(&mut ours, &mut theirs, value).await;
        dump_and_restore(&mut theirs, &mut ours, value).await;
    }
}
