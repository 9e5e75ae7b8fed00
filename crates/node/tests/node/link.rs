//! Tests a node against a fake proxy over real sockets.

use bytes::Bytes;
use infinicache_wire::{
    Frame, Header, Kind, MAX_PAYLOAD, MemberId, Reply, Request, Secret, batch, frame::NO_REPLY_ID,
    handshake::Welcome,
};
use tokio::io::AsyncWriteExt;

use crate::support::{Link, Proxy, TestNode, chunk, finish, get, put, secret, soon, unit_reply};

const LENGTHS: [usize; 6] = [1, 100, 4095, 5000, 16 << 10, MAX_PAYLOAD];

/// Stores a chunk of one unit.
async fn store(link: &mut Link, sequence: u64) {
    assert_eq!(link.ask(put(sequence, 0, 1000)).await, Reply::DONE);
    assert_eq!(link.ask(finish(sequence, 1)).await, Reply::DONE);
}

/// Returns whether the node has the chunk written by `store`.
async fn has_chunk(link: &mut Link, sequence: u64) -> bool {
    link.ask(get(sequence, 0, 1000)).await == unit_reply(sequence, 0, 1000)
}

#[tokio::test]
async fn batch_runs_in_order_and_has_one_reply() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    assert!(link.hello.batches);
    store(&mut link, 1).await;
    assert_eq!(link.ask(put(2, 0, 1000)).await, Reply::DONE);
    let free = Request::Free {
        chunk: chunk(1),
        removed: 0,
    };
    let requests = [
        (1, finish(1, 1)),
        (NO_REPLY_ID, free),
        (1, finish(1, 1)),
        (1, finish(2, 1)),
    ];
    let mut frame = batch::pack(&requests.map(|(id, request)| request.into_frame(id, MemberId(1))));
    frame.header.id = 77;
    link.send_frame(frame).await;
    let (id, reply) = link.reply().await;
    assert_eq!(id, 77);
    let statuses = [Reply::DONE, Reply::Incomplete, Reply::DONE]
        .map(|reply| reply.into_frame(1).header.status as u8);
    assert!(matches!(reply, Reply::Done { bytes, .. } if bytes == statuses[..]));
    assert_eq!(link.report().await.chunks, 1);
}

#[tokio::test]
async fn units_of_every_length_round_trip() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    for (unit, length) in (0..).zip(LENGTHS) {
        assert_eq!(link.ask(put(1, unit, length)).await, Reply::DONE);
    }
    let count = LENGTHS.len() as u32;
    assert_eq!(link.ask(finish(1, count + 1)).await, Reply::Incomplete);
    assert_eq!(link.ask(finish(1, count)).await, Reply::DONE);
    for (unit, length) in (0..).zip(LENGTHS) {
        assert_eq!(
            link.ask(get(1, unit, length)).await,
            unit_reply(1, unit, length)
        );
    }
    assert_eq!(link.ask(put(1, 0, 1)).await, Reply::Conflict);
    assert_eq!(link.ask(get(1, count, 1)).await, Reply::NotFound);

    let delete = Request::Delete {
        chunk: chunk(1),
        removed: 0,
    };
    assert_eq!(link.ask(delete).await, Reply::DONE);
    assert_eq!(link.ask(get(1, 0, 1)).await, unit_reply(1, 0, 1));
    assert_eq!(link.report().await.chunks, 0);
    let free = Request::Free {
        chunk: chunk(1),
        removed: 0,
    };
    assert_eq!(link.ask(free).await, Reply::DONE);
    assert_eq!(link.ask(get(1, 0, 1)).await, Reply::NotFound);
    assert_eq!(link.report().await.used_bytes, 0);
}

#[tokio::test]
async fn small_units_release_the_read_buffer() {
    let node = TestNode::start(&["--memory=1MiB"]).await;
    let (_proxy, mut link) = node.linked().await;
    let puts = (0..).map(|unit| put(1, unit, 10)).take(2000).collect();
    assert!(
        link.ask_all(puts)
            .await
            .iter()
            .all(|put| *put == Reply::DONE)
    );
    let used = link.report().await.used_bytes;
    assert!(used < 1 << 20, "{used}");
}

#[tokio::test]
async fn full_node_rejects_puts_and_keeps_its_chunks() {
    let node = TestNode::start(&["--memory=600KiB"]).await;
    let (_proxy, mut link) = node.linked().await;
    for unit in 0..2 {
        assert_eq!(link.ask(put(1, unit, MAX_PAYLOAD)).await, Reply::DONE);
    }
    assert_eq!(link.ask(put(1, 2, MAX_PAYLOAD)).await, Reply::Full);
    assert_eq!(
        link.ask(get(1, 1, MAX_PAYLOAD)).await,
        unit_reply(1, 1, MAX_PAYLOAD)
    );
    let report = link.report().await;
    assert_eq!((report.puts, report.full), (2, 1));
    assert!(report.used_bytes <= report.capacity_bytes);
    assert!(report.resident_bytes > 0 || !cfg!(target_os = "linux"));
}

#[tokio::test]
async fn piggybacked_free_runs_in_order_without_a_reply() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    store(&mut link, 1).await;
    let (chunk, removed) = (chunk(1), 0);
    let free = Request::Free { chunk, removed };
    link.send_frame(free.into_frame(NO_REPLY_ID, MemberId(1)))
        .await;
    assert_eq!(link.ask(get(1, 0, 1000)).await, Reply::NotFound);
}

#[tokio::test]
async fn pipelined_requests_all_get_replies() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    let mut requests = Vec::new();
    for sequence in 0..3000 {
        requests.push(put(sequence, 0, 100));
        requests.push(finish(sequence, 1));
        requests.push(get(sequence, 0, 100));
    }
    let replies = link.ask_all(requests).await;
    for (sequence, replies) in (0..).zip(replies.chunks(3)) {
        assert_eq!(
            *replies,
            [Reply::DONE, Reply::DONE, unit_reply(sequence, 0, 100)]
        );
    }
}

#[tokio::test]
async fn slow_reader_gets_every_reply() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    for unit in 0..16 {
        link.ask(put(1, unit, MAX_PAYLOAD)).await;
    }
    // 250 MiB of replies, far more than the node and the kernel can buffer.
    let gets = (0..1000).map(|n| get(1, n % 16, MAX_PAYLOAD)).collect();
    for (n, reply) in (0..).zip(link.ask_all(gets).await) {
        assert!(reply == unit_reply(1, n % 16, MAX_PAYLOAD), "reply {n}");
    }
}

#[tokio::test]
async fn fragmented_frames_are_reassembled() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    let Request::Put { bytes, .. } = put(1, 0, 20_000) else {
        unreachable!()
    };
    let frame = put(1, 0, 20_000).into_frame(7, MemberId(1));
    for byte in frame.header.encode() {
        link.stream.write_all(&[byte]).await.unwrap();
    }
    for piece in bytes.chunks(777) {
        link.stream.write_all(piece).await.unwrap();
    }
    assert_eq!(link.reply().await, (7, Reply::DONE));
    assert_eq!(link.ask(get(1, 0, 20_000)).await, unit_reply(1, 0, 20_000));
}

#[tokio::test]
async fn request_sent_with_the_welcome_is_served() {
    let node = TestNode::start(&[]).await;
    let proxy = Proxy::bind().await;
    node.wake(&proxy.wake("s1")).await;
    let mut link = proxy.accept_hello().await;
    let welcome = proxy.welcome(true).signed(&secret(), &link.hello);
    let mut bytes = Vec::new();
    for frame in [
        welcome.to_frame(),
        Request::Ping {
            now_ms: 1,
            lease: infinicache_wire::LeaseOffer::default(),
        }
        .into_frame(9, MemberId(1)),
    ] {
        bytes.extend_from_slice(&frame.header.encode());
        bytes.extend_from_slice(&frame.payload);
    }
    link.stream.write_all(&bytes).await.unwrap();
    assert_eq!(link.reply().await.0, 9);
}

#[tokio::test]
async fn invalid_frame_closes_link_but_keeps_chunks() {
    let node = TestNode::start(&[]).await;
    let (proxy, mut link) = node.linked().await;
    store(&mut link, 1).await;

    link.stream.write_all(&[0xff; 48]).await.unwrap();
    assert!(link.closes().await, "an unknown kind");

    let mut link = proxy.accept(false).await;
    assert_eq!(link.hello.session, "s1");
    assert!(link.hello.used > 1000);
    let reply = Frame::new(Header::of(Kind::Reply), Bytes::new());
    link.send_frame(reply).await;
    assert!(link.closes().await, "an unsolicited reply");

    let mut link = proxy.accept(false).await;
    assert!(has_chunk(&mut link, 1).await);
}

#[tokio::test]
async fn node_reconnects_and_keeps_its_chunks() {
    let node = TestNode::start(&[]).await;
    let (proxy, mut link) = node.linked().await;
    store(&mut link, 1).await;
    link.ask(put(2, 0, 1000)).await;
    let instance = link.hello.instance;
    drop(link);

    let mut link = proxy.accept(false).await;
    assert_eq!(link.hello.instance, instance);
    assert_eq!(link.hello.epoch, 1);
    assert!(has_chunk(&mut link, 1).await);
    assert!(has_chunk(&mut link, 2).await, "pending chunks are kept too");
}

#[tokio::test]
async fn fresh_welcome_drops_all_chunks() {
    let node = TestNode::start(&[]).await;
    let (proxy, mut link) = node.linked().await;
    store(&mut link, 1).await;
    drop(link);
    let mut link = proxy.accept(true).await;
    assert!(!has_chunk(&mut link, 1).await);
    assert_eq!(link.report().await.used_bytes, 0);
}

#[tokio::test]
async fn new_session_replaces_link_after_welcome() {
    let node = TestNode::start(&[]).await;
    let (_old, mut link) = node.linked().await;
    store(&mut link, 1).await;

    let new = Proxy::bind().await;
    assert_eq!(node.wake(&new.wake("s2")).await.0, 200);
    let mut greeted = new.accept_hello().await;
    assert_eq!(greeted.hello.session, "s2");
    assert!(
        has_chunk(&mut link, 1).await,
        "the old link still works before the welcome"
    );

    let welcome = new.welcome(false).signed(&secret(), &greeted.hello);
    greeted.send_frame(welcome.to_frame()).await;
    assert!(has_chunk(&mut greeted, 1).await);
    assert!(link.closes().await);
}

#[tokio::test]
async fn forged_or_incompatible_welcome_is_rejected() {
    let node = TestNode::start(&[]).await;
    let (proxy, mut link) = node.linked().await;
    store(&mut link, 1).await;
    drop(link);

    let stranger = Secret::new(b"some other secret").unwrap();
    let mut link = proxy.accept_hello().await;
    let forged = proxy.welcome(true).signed(&stranger, &link.hello);
    link.send_frame(forged.to_frame()).await;
    assert!(link.closes().await);

    let mut link = proxy.accept_hello().await;
    let strange = Welcome {
        protocol: 99,
        ..proxy.welcome(true)
    };
    let strange = strange.signed(&secret(), &link.hello);
    link.send_frame(strange.to_frame()).await;
    assert!(link.closes().await);

    let mut link = proxy.accept_hello().await;
    link.stream.write_all(&[0; 100]).await.unwrap();
    assert!(link.closes().await);

    let mut link = proxy.accept(false).await;
    assert!(has_chunk(&mut link, 1).await);
}

#[tokio::test]
async fn hello_reports_the_highest_epoch() {
    let node = TestNode::start(&[]).await;
    let mut proxy = Proxy::bind().await;
    proxy.epoch = 7;
    node.wake(&proxy.wake("s1")).await;
    let mut link = proxy.accept(true).await;
    store(&mut link, 1).await;
    drop(link);

    proxy.epoch = 8;
    let mut link = proxy.accept(false).await;
    assert_eq!(link.hello.epoch, 7);
    assert!(has_chunk(&mut link, 1).await);
}

#[tokio::test]
async fn node_retries_until_the_proxy_listens() {
    let node = TestNode::start(&[]).await;
    // Bound but not listening: connections are refused, and no other test can take the port.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let mut wake = Proxy::bind().await.wake("s1");
    wake.proxy = socket.local_addr().unwrap().to_string();
    assert_eq!(node.wake(&wake.signed(&secret())).await.0, 200);

    let listener = socket.listen(16).unwrap();
    soon(listener.accept()).await.unwrap();
}
