use std::{io::ErrorKind, time::Duration};

use infinicache_connection::Timeouts;
use infinicache_wire::control::Opened;
use redis_protocol::resp2::types::BytesFrame;

use super::{streak::MIN_STREAK, *};
use crate::tests::{Peer, Running, bulk, request};

/// Connects a client and sends part of a `SET`. Returns the client and the unsent bytes.
async fn busy(server: &Running) -> (Peer, Vec<u8>) {
    let mut peer = server.connect().await;
    let mut sent = b"PING\r\n".to_vec();
    sent.extend(request(&[b"SET", b"k", &[7; 100_000]]));
    let rest = sent.split_off(10_000);
    peer.send(&sent).await;
    // The server flushes replies before it waits for a value, so `PONG` shows that it is waiting.
    assert_eq!(
        peer.reply().await,
        Some(BytesFrame::SimpleString("PONG".into()))
    );
    (peer, rest)
}

#[tokio::test]
async fn request_in_flight_at_shutdown_is_answered() {
    let server = Running::start().await;
    let mut idle = server.connect().await;
    idle.prepare("PING").await;
    let (mut busy, rest) = busy(&server).await;

    server.shutdown.cancel();
    assert_eq!(idle.until_closed().await, b"");
    let refused = tokio::net::TcpStream::connect(server.address)
        .await
        .map(drop);
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::ConnectionRefused);

    busy.send(&[&rest[..], b"GET k\r\n"].concat()).await;
    assert_eq!(
        busy.reply().await,
        Some(BytesFrame::SimpleString("OK".into()))
    );
    assert_eq!(busy.reply().await, Some(bulk([7; 100_000])));
    assert_eq!(busy.until_closed().await, b"");
    server.ended.await.unwrap();
}

#[tokio::test]
async fn connection_is_abandoned_after_drain_timeout() {
    let drain_timeout = Duration::from_millis(20);
    let server = Running::start_with(ServerConfig {
        drain_timeout,
        ..ServerConfig::default()
    })
    .await;
    let (busy, _) = busy(&server).await;
    server.shutdown.cancel();
    server.ended.await.unwrap();
    assert_eq!(busy.until_closed().await, b"");
}

#[tokio::test]
async fn connection_over_limit_gets_an_error() {
    let max_connections = 1;
    let server = Running::start_with(ServerConfig {
        max_connections,
        ..ServerConfig::default()
    })
    .await;
    let mut first = server.connect().await;
    first.prepare("PING").await;
    let second = server.connect().await;
    assert_eq!(
        second.until_closed().await,
        b"-ERR max number of clients reached\r\n"
    );

    first.prepare("QUIT").await;
    first.until_closed().await;
    server.until_no_clients().await;
    server.connect().await.prepare("PING").await;
    assert_eq!(server.closed("too_many"), 1);
}

#[tokio::test]
async fn stall_within_value_is_counted() {
    let timeouts = Timeouts {
        stall: Duration::from_millis(20),
        idle: None,
    };
    let server = Running::start_with(ServerConfig {
        timeouts,
        ..ServerConfig::default()
    })
    .await;
    let (busy, _) = busy(&server).await;
    assert_eq!(busy.until_closed().await, b"");
    assert_eq!(server.closed("stalled"), 1);
}

/// Starts a server with a short idle timeout and a long stall timeout.
async fn impatient() -> Running {
    let timeouts = Timeouts {
        stall: Duration::from_secs(30),
        idle: Some(Duration::from_millis(20)),
    };
    Running::start_with(ServerConfig {
        timeouts,
        ..ServerConfig::default()
    })
    .await
}

#[tokio::test]
async fn idle_client_is_closed_without_a_reply() {
    let server = impatient().await;
    assert_eq!(server.connect().await.until_closed().await, b"");
    assert_eq!(server.closed("idle"), 1);
}

#[tokio::test]
async fn client_with_open_write_is_not_idle() {
    let server = impatient().await;
    // On a loaded machine, the connection can time out before its first command arrives.
    let (mut owner, opened) = loop {
        let mut peer = server.connect().await;
        peer.try_send(b"IC.OPEN k 100\r\n").await;
        if let Some(reply) = peer.reply().await {
            break (peer, reply);
        }
    };
    let BytesFrame::BulkString(opened) = opened else {
        panic!("failed to open a write: {opened:?}");
    };
    let opened: Opened = serde_json::from_slice(&opened).unwrap();
    // Each of these takes a whole idle timeout.
    for _ in 0..3 {
        assert_eq!(server.connect().await.until_closed().await, b"");
    }
    assert_eq!(owner.ask("ECHO open").await, bulk("open"));
    server.cache.keyspace.abort_write(opened.write);
    assert_eq!(owner.until_closed().await, b"");
}

/// Reads the key `small`, and returns whether an event loop answered.
async fn reads_on_event_loop(server: &Running, peer: &mut Peer) -> bool {
    let before = server.event_loop_replies();
    assert_eq!(peer.ask("GET small").await, bulk("value"));
    server.event_loop_replies() > before
}

/// Connects a client and reads a small value until the connection moves to an event loop.
async fn settled(server: &Running) -> Peer {
    let mut peer = server.connect().await;
    assert_eq!(peer.ask("SET small value").await, ok());
    for _ in 0..MIN_STREAK {
        assert!(!reads_on_event_loop(server, &mut peer).await);
    }
    assert!(reads_on_event_loop(server, &mut peer).await);
    peer
}

fn ok() -> BytesFrame {
    BytesFrame::SimpleString("OK".into())
}

#[tokio::test]
async fn event_loop_serves_only_cached_reads() {
    let server = Running::start().await;
    let mut peer = settled(&server).await;
    let before = server.event_loop_replies();
    assert_eq!(peer.ask("GET nothing").await, BytesFrame::Null);
    assert_eq!(server.event_loop_replies(), before + 1);
    // The event loop has read part of this command when it hands the session back.
    peer.send(&request(&[b"SET", b"large", &[7; 100_000]]))
        .await;
    assert_eq!(peer.reply().await, Some(ok()));
    peer.send(b"GET large\r\nGET small\r\nPING\r\n").await;
    assert_eq!(peer.reply().await, Some(bulk([7; 100_000])));
    assert_eq!(peer.reply().await, Some(bulk("value")));
    let pong = BytesFrame::SimpleString("PONG".into());
    assert_eq!(peer.reply().await, Some(pong));
    assert!(!reads_on_event_loop(&server, &mut peer).await);
}

#[tokio::test]
async fn pipelining_client_returns_to_workers() {
    let server = Running::start().await;
    let mut peer = settled(&server).await;
    for _ in 0..MIN_STREAK {
        peer.send(b"GET small\r\nGET small\r\n").await;
        assert_eq!(peer.reply().await, Some(bulk("value")));
        assert_eq!(peer.reply().await, Some(bulk("value")));
    }
    assert!(!reads_on_event_loop(&server, &mut peer).await);
}

#[tokio::test]
async fn commands_after_long_read_pipeline_run_normally() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    assert_eq!(peer.ask("SET small value").await, ok());
    let count = 2 * MIN_STREAK as usize;
    let reads = "GET small\r\n".repeat(count);
    let rest = "MULTI\r\nGET small\r\nDISCARD\r\n";
    let pipeline = format!("{reads}SET small other\r\n{reads}{rest}");
    peer.send(pipeline.as_bytes()).await;
    let queued = BytesFrame::SimpleString("QUEUED".into());
    for (reply, times) in [
        (bulk("value"), count),
        (ok(), 1),
        (bulk("other"), count),
        (ok(), 1),
        (queued, 1),
        (ok(), 1),
    ] {
        for _ in 0..times {
            assert_eq!(peer.reply().await.as_ref(), Some(&reply));
        }
    }
}

#[tokio::test]
async fn event_loop_handles_errors_quit_and_shutdown() {
    let server = Running::start().await;
    let mut broken = settled(&server).await;
    broken.send(b"*1\r\n$-9\r\n").await;
    let reply = broken.until_closed().await;
    assert!(reply.starts_with(b"-ERR Protocol error"), "{reply:?}");
    let (idle, mut left) = (settled(&server).await, settled(&server).await);
    assert_eq!(left.ask("QUIT").await, ok());
    assert_eq!(left.until_closed().await, b"");
    server.shutdown.cancel();
    assert_eq!(idle.until_closed().await, b"");
    server.ended.await.unwrap();
}
