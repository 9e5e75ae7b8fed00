//! Tests the wire itself, between a client and an echo server.

use std::{io::ErrorKind, time::Duration};

use bytes::Bytes;
use infinicache_wire::frame::{Frame, Header, Kind};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{self, Instant},
};

use super::*;
use crate::{cluster::until, processes::DEADLINE};

/// An injected delay, and the time to wait for traffic that must not arrive.
const DELAY: Duration = Duration::from_millis(100);

/// Returns an encoded hello frame for the node `name`.
fn hello(name: &str) -> Vec<u8> {
    let payload = format!(r#"{{"node":"{name}"}}"#);
    let frame = Frame::new(Header::of(Kind::Hello), Bytes::from(payload));
    [&frame.header.encode()[..], &frame.payload].concat()
}

/// Starts an echo server and a wire to it.
async fn wire() -> Wire {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let target = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut from, mut to) = stream.split();
                tokio::io::copy(&mut from, &mut to).await
            });
        }
    });
    Wire::start(target, Random::new("wire")).await
}

/// Connects as the node `name`, and exchanges its hello.
async fn node(wire: &Wire, name: &str) -> TcpStream {
    let mut stream = TcpStream::connect(wire.address()).await.unwrap();
    let hello = hello(name);
    assert_eq!(echo(&mut stream, &hello).await.unwrap(), hello);
    stream
}

async fn echo(stream: &mut TcpStream, bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    stream.write_all(bytes).await?;
    let mut answer = vec![0; bytes.len()];
    time::timeout(DEADLINE, stream.read_exact(&mut answer))
        .await
        .expect("the connection should reply or close")?;
    Ok(answer)
}

#[tokio::test]
async fn traffic_passes_without_a_fault() {
    let wire = wire().await;
    let mut stream = node(&wire, "a").await;
    let bytes = vec![5; 100_000];
    let (mut from, mut to) = stream.split();
    let mut answer = vec![0; bytes.len()];
    let (sent, read) = tokio::join!(to.write_all(&bytes), from.read_exact(&mut answer));
    sent.unwrap();
    read.unwrap();
    assert_eq!(answer, bytes);
    assert_eq!(wire.injected(), 0);
}

#[tokio::test]
async fn late_and_slow_delay_traffic() {
    let wire = wire().await;
    let mut stream = node(&wire, "a").await;
    wire.inject("a", Fault::Late(DELAY));
    let begun = Instant::now();
    echo(&mut stream, b"ping").await.unwrap();
    assert!(begun.elapsed() >= 2 * DELAY);

    wire.inject("a", Fault::Slow(10_000));
    let begun = Instant::now();
    echo(&mut stream, &[1; 1_000]).await.unwrap();
    echo(&mut stream, &[1; 1]).await.unwrap();
    assert!(begun.elapsed() >= DELAY);
}

#[tokio::test]
async fn fault_affects_only_its_node() {
    let wire = wire().await;
    let (mut a, mut b) = (node(&wire, "a").await, node(&wire, "b").await);
    wire.inject("a", Fault::Paused);
    let paused = time::timeout(DELAY, echo(&mut a, b"ping"));
    assert!(paused.await.is_err());
    assert_eq!(echo(&mut b, b"pong").await.unwrap(), b"pong");
    // The paused traffic resumes.
    wire.heal();
    let mut answer = [0; 4];
    a.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"ping");
}

#[tokio::test]
async fn half_open_discards_traffic_then_resets() {
    let wire = wire().await;
    let mut a = node(&wire, "a").await;
    wire.inject_all(Fault::HalfOpen);
    let swallowed = time::timeout(DELAY, echo(&mut a, b"ping"));
    assert!(
        swallowed.await.is_err(),
        "expected neither a reply nor a close"
    );
    until("the bytes are discarded", async || {
        (wire.injected() > 0).then_some(())
    })
    .await;
    wire.heal();
    assert!(echo(&mut a, b"ping").await.is_err());
    node(&wire, "a").await;
}

#[tokio::test]
async fn reset_returns_connection_reset() {
    let wire = wire().await;
    let mut a = node(&wire, "a").await;
    wire.inject("a", Fault::Reset(1));
    let error = echo(&mut a, b"ping").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn cut_off_ends_inside_a_frame() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let target = listener.local_addr().unwrap();
    let wire = Wire::start(target, Random::new("cut off")).await;
    wire.inject_all(Fault::CutOff(200));
    let frame = hello("a");
    for _ in 0..20 {
        let mut node = TcpStream::connect(wire.address()).await.unwrap();
        // The write fails if the wire closes the connection first.
        let _ = node.write_all(&frame.repeat(10)).await;
        let (mut proxy, _) = listener.accept().await.unwrap();
        let mut came = Vec::new();
        let read = time::timeout(DEADLINE, proxy.read_to_end(&mut came)).await;
        read.expect("the connection should close").unwrap();
        assert!(came.len() < 10 * frame.len());
        assert_ne!(came.len() % frame.len(), 0, "closed at a frame boundary");
    }
}

#[tokio::test]
async fn corrupt_flips_one_payload_bit() {
    let wire = wire().await;
    let mut a = node(&wire, "a").await;
    wire.inject("a", Fault::Corrupt(Part::Payload, 1));
    let sent = hello("a");
    let answer = echo(&mut a, &sent).await.unwrap();
    assert_eq!(answer[..48], sent[..48]);
    let flipped = |(a, b): (&u8, &u8)| (a ^ b).count_ones();
    let flipped: u32 = answer.iter().zip(&sent).map(flipped).sum();
    // One bit per direction. If both pick the same bit, they cancel out.
    assert!(flipped == 2 || flipped == 0, "{flipped} bits");
    assert_eq!(wire.injected(), 2);
}
