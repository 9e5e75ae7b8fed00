//! Tests how sessions end, with both immediate and held wake responses.

use std::time::Duration;

use infinicache_wire::{
    ByeReason, Reply,
    wake::{Lifetimes, Wake},
    wake_answer::{SessionEnd, WakeAnswer},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::Instant,
};

use crate::support::{
    self, Link, Proxy, TestNode, finish, get, http, is_bye, put, secret, soon, unit_reply,
};

/// Limits with 500 ms cycles, a 100 ms guard and a maximum of 5 s.
const SHORT: Lifetimes = Lifetimes {
    held: false,
    cycle_ms: 500,
    extension_ms: 300,
    guard_ms: 100,
    maximum_ms: 5_000,
};

const HELD: Lifetimes = Lifetimes {
    held: true,
    ..SHORT
};

/// Limits for a session that outlasts any test.
const LONG: Lifetimes = Lifetimes {
    held: true,
    cycle_ms: 0,
    extension_ms: 0,
    guard_ms: 0,
    maximum_ms: 600_000,
};

fn wake(proxy: &Proxy, session: &str, lifetimes: Lifetimes) -> Wake {
    let wake = Wake {
        lifetimes,
        ..proxy.wake(session)
    };
    wake.signed(&secret())
}

async fn says_session_over(link: &mut Link) -> bool {
    let frame = link.frame().await.expect("a Bye frame");
    ByeReason::from_frame(&frame) == Some(ByeReason::SessionOver)
}

/// A held wake response whose headers and first line have been read.
struct Response {
    stream: BufReader<TcpStream>,
    answer: WakeAnswer,
}

impl Response {
    async fn to(node: &TestNode, wake: &Wake) -> Self {
        soon(async {
            let body = serde_json::to_vec(wake).unwrap();
            let head = format!(
                "POST /wake HTTP/1.1\r\nhost: n\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
                body.len()
            );
            let mut stream = TcpStream::connect(node.address).await.unwrap();
            stream.write_all(head.as_bytes()).await.unwrap();
            stream.write_all(&body).await.unwrap();
            let mut response = BufReader::new(stream);
            let status = line(&mut response).await;
            assert!(status.contains(" 200 "), "{status}");
            let mut headers = Vec::new();
            while let header = line(&mut response).await
                && !header.is_empty()
            {
                headers.push(header.to_ascii_lowercase());
            }
            assert!(headers.contains(&"transfer-encoding: chunked".to_owned()));
            assert!(!headers.iter().any(|it| it.starts_with("content-length")));
            let answer = chunk(&mut response).await.expect("an answer");
            let answer = WakeAnswer::parse(answer.as_bytes(), wake, &secret()).unwrap();
            assert!(answer.held);
            Self {
                stream: response,
                answer,
            }
        })
        .await
    }

    /// Waits for the response to end, and returns the reason.
    async fn ended(mut self) -> String {
        soon(async {
            let last = chunk(&mut self.stream).await.expect("a last line");
            assert_eq!(chunk(&mut self.stream).await, None);
            SessionEnd::find(last.as_bytes()).expect("an end").ended
        })
        .await
    }
}

async fn line(stream: &mut BufReader<TcpStream>) -> String {
    let mut line = String::new();
    stream.read_line(&mut line).await.unwrap();
    line.trim_end().to_owned()
}

async fn chunk(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let length = usize::from_str_radix(&line(stream).await, 16).unwrap();
    let mut bytes = vec![0; length + 2];
    stream.read_exact(&mut bytes).await.unwrap();
    bytes.truncate(length);
    (length > 0).then(|| String::from_utf8(bytes).unwrap())
}

#[tokio::test]
async fn idle_session_ends_with_bye_and_keeps_chunks() {
    let node = TestNode::start(&[]).await;
    // Store the chunk first, because a short session could end between the requests.
    let (proxy, mut link) = node.linked().await;
    link.ask(put(1, 0, 1000)).await;
    link.ask(finish(1, 1)).await;
    let before = Instant::now();
    node.wake(&wake(&proxy, "s1", SHORT)).await;
    assert!(says_session_over(&mut link).await);
    assert!(before.elapsed() >= Duration::from_millis(400));

    assert_eq!(link.ask(get(1, 0, 1000)).await, unit_reply(1, 0, 1000));
    assert_eq!(link.report().await.chunks, 1, "the link stays open");
    assert_eq!(http(node.address, "GET", "/readyz", b"").await.0, 200);

    let (status, body) = node.wake(&wake(&proxy, "s1", SHORT)).await;
    assert_eq!(status, 200);
    assert!(body.contains("\"linked\":true"), "{body}");
    assert!(
        says_session_over(&mut link).await,
        "the wake starts a new session"
    );
    assert_eq!(link.ask(get(1, 0, 1000)).await, unit_reply(1, 0, 1000));
}

#[tokio::test]
async fn requests_extend_a_session() {
    let node = TestNode::start(&[]).await;
    let proxy = Proxy::bind().await;
    let mut last_served = Instant::now();
    node.wake(&wake(&proxy, "s1", SHORT)).await;
    let mut link = proxy.accept(true).await;
    // The requests span three cycles. However this test is scheduled, the session must not end
    // within the extension of one that was served.
    for request in 0.. {
        let sent = Instant::now();
        if request < 15 {
            link.send([put(1, 0, 1000)]).await;
        }
        let frame = link.frame().await.unwrap();
        if ByeReason::from_frame(&frame) == Some(ByeReason::SessionOver) {
            break;
        }
        assert_eq!(Reply::from_frame(frame).unwrap(), Reply::DONE);
        last_served = sent;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let extension = Duration::from_millis(SHORT.extension_ms.into());
    assert!(last_served.elapsed() >= extension, "ended despite traffic");
}

#[tokio::test]
async fn pings_do_not_extend_a_session() {
    let node = TestNode::start(&[]).await;
    let proxy = Proxy::bind().await;
    // The maximum must not be what ends the session.
    let lifetimes = Lifetimes {
        maximum_ms: LONG.maximum_ms,
        ..SHORT
    };
    node.wake(&wake(&proxy, "s1", lifetimes)).await;
    let mut link = proxy.accept(true).await;
    for _ in 0..400 {
        link.send([infinicache_wire::Request::Ping {
            now_ms: 1,
            lease: infinicache_wire::LeaseOffer::default(),
        }])
        .await;
        if says_session_over(&mut link).await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    panic!("pings kept the session alive");
}

#[tokio::test]
async fn idle_node_repeats_bye_on_a_new_link() {
    let node = TestNode::start(&[]).await;
    let proxy = Proxy::bind().await;
    node.wake(&wake(&proxy, "s1", SHORT)).await;
    let mut link = proxy.accept(true).await;
    assert!(says_session_over(&mut link).await);
    drop(link);
    let mut link = proxy.accept(false).await;
    assert!(says_session_over(&mut link).await);
    link.report().await;
}

#[tokio::test]
async fn held_wake_responds_early_and_ends_with_session() {
    let node = TestNode::start(&[]).await;
    let proxy = Proxy::bind().await;
    let before = Instant::now();
    let response = Response::to(&node, &wake(&proxy, "s1", HELD)).await;
    let mut link = proxy.accept(true).await;
    assert_eq!(response.answer.instance, link.hello.instance);
    assert_eq!(response.ended().await, "session_over");
    assert!(before.elapsed() >= Duration::from_millis(400));
    assert!(says_session_over(&mut link).await);
    link.report().await;
}

#[tokio::test]
async fn later_wake_renews_a_held_session() {
    let node = TestNode::start(&[]).await;
    let proxy = Proxy::bind().await;
    let first = Response::to(&node, &wake(&proxy, "s1", LONG)).await;
    let mut link = proxy.accept(true).await;
    let second = Response::to(&node, &wake(&proxy, "s1", HELD)).await;
    assert_eq!(first.ended().await, "renewed");
    assert_eq!(second.ended().await, "session_over");
    assert!(says_session_over(&mut link).await);
}

#[tokio::test]
async fn shutdown_ends_a_held_wake() {
    let node = TestNode::start(&[]).await;
    let proxy = Proxy::bind().await;
    let response = Response::to(&node, &wake(&proxy, "s1", LONG)).await;
    let mut link = proxy.accept(true).await;
    link.ask(put(1, 0, 1000)).await;
    let ended = node.terminate();
    assert_eq!(response.ended().await, "terminated");
    assert!(is_bye(&link.frame().await.unwrap()));
    assert_eq!(link.ask(get(1, 0, 1000)).await, unit_reply(1, 0, 1000));
    let free = infinicache_wire::Request::Free {
        chunk: support::chunk(1),
        removed: 0,
    };
    link.ask(free).await;
    soon(ended).await.unwrap().unwrap();
}

#[tokio::test]
async fn session_outlives_a_dropped_wake_connection() {
    let node = TestNode::start(&[]).await;
    let proxy = Proxy::bind().await;
    let response = Response::to(&node, &wake(&proxy, "s1", HELD)).await;
    let mut link = proxy.accept(true).await;
    drop(response);
    assert!(says_session_over(&mut link).await);
    link.report().await;
}

#[tokio::test]
async fn session_does_not_end_while_replies_are_queued() {
    let node = TestNode::start(&[]).await;
    let (proxy, mut link) = node.linked().await;
    for unit in 0..16 {
        link.ask(put(1, unit, 128 << 10)).await;
    }
    // Request far more than the kernel can buffer, and do not read the replies.
    link.send((0..200).map(|n| get(1, n % 16, 128 << 10))).await;
    // Start the short session only once the node is serving them.
    assert!(matches!(link.reply().await.1, Reply::Done { .. }));
    let response = Response::to(&node, &wake(&proxy, "s1", HELD)).await;
    let mut response = Box::pin(response.ended());
    let early = tokio::time::timeout(Duration::from_secs(2), &mut response).await;
    assert!(
        early.is_err(),
        "the session ended with replies still queued"
    );
    for _ in 1..200 {
        assert!(matches!(link.reply().await.1, Reply::Done { .. }));
    }
    assert_eq!(response.await, "session_over");
}
