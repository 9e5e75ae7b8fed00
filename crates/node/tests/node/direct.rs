//! Tests direct transfers between nodes, and between clients and nodes.

use infinicache_wire::{
    Decoder, Frame, InstanceId, MemberId, Outbox, Reply, Request, Secret,
    copy::Target,
    direct::{DirectAnswer, DirectCall},
    token::{Permission, Token},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::support::{Link, TestNode, chunk, finish, get, payload, put, secret, soon, unit_reply};

fn copy(sequence: u64, units: u32, to: &Link) -> Request {
    Request::Copy {
        chunk: chunk(sequence),
        units,
        target: Target {
            address: to.hello.direct.clone(),
            instance: to.hello.instance,
            longest: 100_000,
            deadline_ms: 60_000,
            is_encrypted: false,
        },
    }
}

/// Stores a complete chunk whose units have 50,000 bytes each.
async fn store(link: &mut Link, sequence: u64, units: u32) {
    for unit in 0..units {
        assert_eq!(link.ask(put(sequence, unit, 50_000)).await, Reply::DONE);
    }
    assert_eq!(link.ask(finish(sequence, units)).await, Reply::DONE);
}

#[tokio::test]
async fn copied_chunk_is_pending_on_the_destination() {
    let (source, target) = (TestNode::start(&[]).await, TestNode::start(&[]).await);
    let ((_one, mut from), (_other, mut to)) = (source.linked().await, target.linked().await);
    store(&mut from, 1, 30).await;
    assert_eq!(from.ask(copy(1, 30, &to)).await, Reply::DONE);
    assert_eq!(
        to.report().await.pending_bytes,
        to.report().await.used_bytes
    );
    assert_eq!(to.ask(finish(1, 29)).await, Reply::Incomplete);
    assert_eq!(to.ask(finish(1, 30)).await, Reply::DONE);
    for unit in 0..30 {
        assert_eq!(
            to.ask(get(1, unit, 50_000)).await,
            unit_reply(1, unit, 50_000)
        );
    }
}

#[tokio::test]
async fn many_chunks_are_copied_concurrently() {
    let (source, target) = (TestNode::start(&[]).await, TestNode::start(&[]).await);
    let ((_one, mut from), (_other, mut to)) = (source.linked().await, target.linked().await);
    for sequence in 1..=100 {
        store(&mut from, sequence, (sequence % 3) as u32).await;
    }
    let copies = (1..=100).map(|sequence| copy(sequence, (sequence % 3) as u32, &to));
    let replies = from.ask_all(copies.collect()).await;
    assert!(replies.iter().all(|reply| *reply == Reply::DONE));
    let finishes = (1..=100).map(|sequence| finish(sequence, (sequence % 3) as u32));
    let replies = to.ask_all(finishes.collect()).await;
    assert!(replies.iter().all(|reply| *reply == Reply::DONE));
}

#[tokio::test]
async fn failed_copy_reports_the_reason() {
    let (source, target) = (
        TestNode::start(&[]).await,
        TestNode::start(&["--memory=1MiB"]).await,
    );
    let ((_one, mut from), (_other, mut to)) = (source.linked().await, target.linked().await);
    store(&mut from, 1, 2).await;
    store(&mut from, 2, 40).await;
    assert_eq!(from.ask(copy(1, 3, &to)).await, Reply::NotFound);
    assert_eq!(from.ask(copy(9, 1, &to)).await, Reply::NotFound);
    assert_eq!(from.ask(copy(2, 40, &to)).await, Reply::Full);
    let incomplete = Request::Free {
        chunk: chunk(2),
        removed: 0,
    };
    assert_eq!(to.ask(incomplete).await, Reply::DONE);
    store(&mut to, 1, 2).await;
    assert_eq!(from.ask(copy(1, 2, &to)).await, Reply::Conflict);

    to.hello.instance = InstanceId(5);
    assert_eq!(from.ask(copy(1, 2, &to)).await, Reply::Unreachable);
    to.hello.direct = "127.0.0.1:1".into();
    to.hello.instance = InstanceId(6);
    assert_eq!(from.ask(copy(1, 2, &to)).await, Reply::Unreachable);
    assert_eq!(from.ask(get(1, 0, 50_000)).await, unit_reply(1, 0, 50_000));
}

#[tokio::test]
async fn copy_to_unresponsive_node_times_out() {
    let source = TestNode::start(&[]).await;
    let (_proxy, mut from) = source.linked().await;
    store(&mut from, 1, 1).await;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let request = Request::Copy {
        chunk: chunk(1),
        units: 1,
        target: Target {
            address: silent.local_addr().unwrap().to_string(),
            instance: InstanceId(1),
            longest: 100_000,
            deadline_ms: 200,
            is_encrypted: false,
        },
    };
    assert_eq!(from.ask(request).await, Reply::Late);
}

#[tokio::test]
async fn disabled_direct_port_is_not_advertised() {
    let node = TestNode::start(&["--direct-port=off"]).await;
    let (_proxy, link) = node.linked().await;
    assert_eq!(link.hello.direct, "");
}

/// Opens a direct link as another node would, authenticating with the secret `with`.
async fn dial(link: &Link, with: &Secret) -> (TcpStream, Decoder) {
    let mut stream = TcpStream::connect(&link.hello.direct).await.unwrap();
    let mut decoder = Decoder::new();
    let call = DirectCall::new(link.hello.instance, 1, [1, 2]);
    send(&mut stream, call.to_frame()).await;
    let answer = next(&mut stream, &mut decoder).await.expect("an answer");
    let answer = DirectAnswer::from_frame(&answer).unwrap();
    let mut seal = call
        .seal(&answer, &secret())
        .expect("a correctly signed answer");
    if with.prove("", &[]) != secret().prove("", &[]) {
        seal.proof = with.prove("direct seal", &[]);
    }
    send(&mut stream, seal.to_frame()).await;
    (stream, decoder)
}

async fn send(stream: &mut TcpStream, frame: Frame) {
    let mut outbox = Outbox::new();
    outbox.push(frame);
    soon(stream.write_all_buf(&mut outbox)).await.unwrap();
}

async fn next(stream: &mut TcpStream, decoder: &mut Decoder) -> Option<Frame> {
    soon(async {
        loop {
            if let Some(frame) = decoder.decode().unwrap() {
                return Some(frame);
            }
            match stream.read_buf(&mut decoder.buffer()).await {
                Ok(0) | Err(_) => return None,
                Ok(_) => {}
            }
        }
    })
    .await
}

async fn ask(stream: &mut TcpStream, decoder: &mut Decoder, request: Request) -> Option<Reply> {
    send(stream, request.into_frame(7, MemberId(0))).await;
    let frame = next(stream, decoder).await?;
    Some(Reply::from_frame(frame).unwrap())
}

#[tokio::test]
async fn peer_may_only_put_and_get_units() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    store(&mut link, 1, 1).await;
    let (mut stream, mut decoder) = dial(&link, &secret()).await;
    let stored = ask(&mut stream, &mut decoder, put(2, 0, 1000)).await;
    assert_eq!(stored, Some(Reply::DONE));
    let given = ask(&mut stream, &mut decoder, get(1, 0, 50_000)).await;
    assert_eq!(given, Some(unit_reply(1, 0, 50_000)));
    for forbidden in [
        Request::Free {
            chunk: chunk(1),
            removed: 0,
        },
        Request::Delete {
            chunk: chunk(1),
            removed: 0,
        },
        Request::Ping {
            now_ms: 1,
            lease: infinicache_wire::LeaseOffer::default(),
        },
        finish(2, 1),
        copy(1, 1, &link),
    ] {
        let (mut stream, mut decoder) = dial(&link, &secret()).await;
        assert_eq!(ask(&mut stream, &mut decoder, forbidden).await, None);
    }
    assert_eq!(link.ask(get(1, 0, 50_000)).await, unit_reply(1, 0, 50_000));
}

#[tokio::test]
async fn peer_without_the_secret_is_disconnected() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    store(&mut link, 1, 1).await;
    let stranger = Secret::new(b"a secret of somebody else").unwrap();
    let (mut stream, mut decoder) = dial(&link, &stranger).await;
    assert_eq!(next(&mut stream, &mut decoder).await, None);

    let mut stream = TcpStream::connect(&link.hello.direct).await.unwrap();
    let flood = Frame::new(
        infinicache_wire::Header::of(infinicache_wire::Kind::Direct),
        payload(1, 1, 100_000),
    );
    let mut outbox = Outbox::new();
    outbox.push(flood);
    // The node may close the connection before all of it is written.
    let _ = soon(stream.write_all_buf(&mut outbox)).await;
    assert_eq!(next(&mut stream, &mut Decoder::new()).await, None);
}

/// Opens a client link with a token for one write.
async fn client(
    link: &Link,
    sequence: u64,
    right: Permission,
    with: &Secret,
) -> (TcpStream, Decoder) {
    let mut stream = TcpStream::connect(&link.hello.direct).await.unwrap();
    let token = token(link, sequence, right, with);
    send(&mut stream, token.to_frame()).await;
    (stream, Decoder::new())
}

fn token(link: &Link, sequence: u64, right: Permission, with: &Secret) -> Token {
    let write = chunk(sequence).write;
    Token::new(with, link.hello.instance, write, right, u64::MAX)
}

#[tokio::test]
async fn client_may_access_only_units_it_has_tokens_for() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    store(&mut link, 1, 1).await;
    store(&mut link, 3, 1).await;
    let (mut stream, mut decoder) = client(&link, 1, Permission::Get, &secret()).await;
    let given = ask(&mut stream, &mut decoder, get(1, 0, 50_000)).await;
    assert_eq!(given, Some(unit_reply(1, 0, 50_000)));
    for uncovered in [put(1, 1, 1000), put(2, 0, 1000), get(3, 0, 50_000)] {
        let refused = ask(&mut stream, &mut decoder, uncovered).await;
        assert_eq!(refused, Some(Reply::Unreachable));
    }
    send(
        &mut stream,
        token(&link, 2, Permission::Put, &secret()).to_frame(),
    )
    .await;
    let stored = ask(&mut stream, &mut decoder, put(2, 0, 1000)).await;
    assert_eq!(stored, Some(Reply::DONE));
    assert_eq!(link.ask(finish(2, 1)).await, Reply::DONE);
    let decided = ask(&mut stream, &mut decoder, finish(2, 1)).await;
    assert_eq!(decided, None, "a client must not finish a chunk");
}

#[tokio::test]
async fn late_client_unit_for_freed_chunk_is_rejected() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    let (mut stream, mut decoder) = client(&link, 1, Permission::Put, &secret()).await;
    let first = ask(&mut stream, &mut decoder, put(1, 0, 1000)).await;
    assert_eq!(first, Some(Reply::DONE));
    let free = Request::Free {
        chunk: chunk(1),
        removed: 0,
    };
    assert_eq!(link.ask(free).await, Reply::DONE);
    let late = ask(&mut stream, &mut decoder, put(1, 1, 1000)).await;
    assert_eq!(late, Some(Reply::Conflict));
    assert_eq!(link.report().await.used_bytes, 0);
    // The proxy's requests are ordered, so it may rewrite a chunk that it has freed.
    assert_eq!(link.ask(put(1, 0, 1000)).await, Reply::DONE);
    assert_eq!(link.ask(finish(1, 1)).await, Reply::DONE);
}

#[tokio::test]
async fn client_write_for_previous_leader_counts_as_dead() {
    let node = TestNode::start(&[]).await;
    let (mut proxy, link) = node.linked().await;
    let (mut stream, mut decoder) = client(&link, 1, Permission::Put, &secret()).await;
    let unit = ask(&mut stream, &mut decoder, put(1, 0, 1000)).await;
    assert_eq!(unit, Some(Reply::DONE));

    proxy.epoch = 2;
    assert_eq!(node.wake(&proxy.wake("s2")).await.0, 200);
    let mut link = proxy.accept(false).await;
    let unit = ask(&mut stream, &mut decoder, put(1, 1, 1000)).await;
    assert_eq!(unit, Some(Reply::DONE));
    let report = link.report().await;
    assert!(report.used_bytes > 2000 && report.dead_bytes == report.used_bytes);
    assert_eq!(link.ask(finish(1, 2)).await, Reply::Incomplete);
}

#[tokio::test]
async fn client_that_sends_a_batch_is_disconnected() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    store(&mut link, 1, 1).await;
    let (mut stream, mut decoder) = client(&link, 1, Permission::Put, &secret()).await;
    let free = Request::Free {
        chunk: chunk(1),
        removed: 0,
    };
    send(
        &mut stream,
        infinicache_wire::batch::pack(&[free.into_frame(1, MemberId(1))]),
    )
    .await;
    assert_eq!(next(&mut stream, &mut decoder).await, None);
    assert_eq!(link.report().await.chunks, 1);
}

#[tokio::test]
async fn client_with_invalid_token_is_disconnected() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    store(&mut link, 1, 1).await;
    let stranger = Secret::new(b"a secret of somebody else").unwrap();
    let (mut stream, mut decoder) = client(&link, 1, Permission::Get, &stranger).await;
    assert_eq!(next(&mut stream, &mut decoder).await, None);
    // An invalid token also closes an established link.
    let (mut stream, mut decoder) = client(&link, 1, Permission::Get, &secret()).await;
    let given = ask(&mut stream, &mut decoder, get(1, 0, 50_000)).await;
    assert_eq!(given, Some(unit_reply(1, 0, 50_000)));
    send(
        &mut stream,
        token(&link, 2, Permission::Put, &stranger).to_frame(),
    )
    .await;
    assert_eq!(next(&mut stream, &mut decoder).await, None);
}

#[tokio::test]
async fn small_node_serves_the_ranks_and_fronts_of_128_hosts() {
    // Both ends are in this process, and the node uses at most half of its descriptors.
    let count = (infinicache_daemon::files::raise_limit() / 4).min(1152);
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    store(&mut link, 1, 1).await;
    let expected = Some(unit_reply(1, 0, 50_000));
    let mut clients = Vec::new();
    for _ in 0..count {
        let (mut stream, mut decoder) = client(&link, 1, Permission::Get, &secret()).await;
        assert!(ask(&mut stream, &mut decoder, get(1, 0, 50_000)).await == expected);
        clients.push(stream);
    }
}

#[tokio::test]
async fn unit_without_memory_is_skipped_and_its_link_goes_on() {
    let node = TestNode::start(&["--memory=1MiB"]).await;
    let (_proxy, link) = node.linked().await;
    // Each of these holds a buffer, until one finds no memory and is refused before its unit has arrived.
    let mut refusals = tokio::task::JoinSet::new();
    for _ in 0..16 {
        let (mut stream, mut decoder) = client(&link, 1, Permission::Put, &secret()).await;
        let mut unit = Outbox::new();
        unit.push(put(1, 0, 200_000).into_frame(7, MemberId(0)));
        let mut start = bytes::Buf::take(&mut unit, 20_000);
        stream.write_all_buf(&mut start).await.unwrap();
        refusals.spawn(async move {
            let refusal = next(&mut stream, &mut decoder).await.unwrap();
            (refusal, stream, decoder, unit)
        });
    }
    let (refusal, mut stream, mut decoder, mut rest) =
        soon(refusals.join_next()).await.unwrap().unwrap();
    assert_eq!(refusal.header.id, 7);
    assert_eq!(Reply::from_frame(refusal).unwrap(), Reply::Full);
    stream.write_all_buf(&mut rest).await.unwrap();
    let small = ask(&mut stream, &mut decoder, put(1, 0, 1000)).await;
    assert_eq!(small, Some(Reply::DONE));

    refusals.shutdown().await;
    soon(async {
        let large = put(1, 1, 200_000);
        while ask(&mut stream, &mut decoder, large.clone()).await != Some(Reply::DONE) {}
    })
    .await;
}

#[tokio::test]
async fn large_node_serves_clients_while_its_first_thread_is_blocked() {
    let node = TestNode::start(&["--memory=8GiB"]).await;
    let (_proxy, mut link) = node.linked().await;
    store(&mut link, 1, 1).await;
    let read = async {
        let (mut stream, mut decoder) = client(&link, 1, Permission::Get, &secret()).await;
        ask(&mut stream, &mut decoder, get(1, 0, 50_000)).await
    };
    let reply = if std::thread::available_parallelism().unwrap().get() == 1 {
        read.await
    } else {
        std::thread::scope(|scope| {
            scope
                .spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(read))
                .join()
                .unwrap()
        })
    };
    assert!(reply == Some(unit_reply(1, 0, 50_000)));
}

#[tokio::test]
async fn unit_that_races_with_its_free_is_never_kept() {
    let node = TestNode::start(&["--memory=8GiB"]).await;
    let (_proxy, mut link) = node.linked().await;
    let (mut stream, mut decoder) = client(&link, 1, Permission::Put, &secret()).await;
    stream.set_nodelay(true).unwrap();
    for sequence in 1..=2000 {
        send(
            &mut stream,
            token(&link, sequence, Permission::Put, &secret()).to_frame(),
        )
        .await;
        let free = Request::Free {
            chunk: chunk(sequence),
            removed: 0,
        };
        let (stored, _) = tokio::join!(
            ask(&mut stream, &mut decoder, put(sequence, 0, 100)),
            link.ask(free)
        );
        assert!(matches!(stored, Some(Reply::Done { .. } | Reply::Conflict)));
    }
    assert_eq!(link.report().await.used_bytes, 0);
}
