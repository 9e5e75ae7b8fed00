//! Tests that callers share a connection without affecting each other.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_engine::{
    Mux, MuxLink, NodeLink, ask_at_once,
    mux::{CALL_DEADLINE, MEMBER_CREDIT},
};
use infinicache_host::shared_task::SharedTask;
use infinicache_wire::{
    ChunkId, Decoder, Frame, Header, Kind, MAX_PAYLOAD, MemberId, Reply, Request, WriteId,
};
use infinicache_zero_copy::loan::Lender;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use crate::in_place::in_place;

const MEMBER: MemberId = MemberId(1);

/// The remote end of a connection, driven by the test.
struct Peer {
    stream: DuplexStream,
    decoder: Decoder,
}

impl Peer {
    async fn frame(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = self.decoder.decode().unwrap() {
                return Some(frame);
            }
            if self
                .stream
                .read_buf(&mut self.decoder.buffer())
                .await
                .unwrap()
                == 0
            {
                return None;
            }
        }
    }

    async fn frames(&mut self, count: usize) -> Vec<Frame> {
        let mut frames = Vec::new();
        for _ in 0..count {
            frames.push(self.frame().await.expect("the connection is open"));
        }
        frames
    }

    async fn send(&mut self, frame: Frame) {
        self.stream.write_all(&frame.header.encode()).await.unwrap();
        self.stream.write_all(&frame.payload).await.unwrap();
    }

    /// Replies to a request with its unit number.
    async fn answer(&mut self, request: &Frame) {
        let bytes = Bytes::from(request.header.unit.to_string());
        self.send(Reply::Done { bytes, checksum: 0 }.into_frame(request.header.id))
            .await;
    }
}

fn connect() -> (Mux, Peer) {
    let (here, there) = duplex(1 << 20);
    let (reader, writer) = tokio::io::split(here);
    let mux = Mux::start_on(
        Some(SharedTask::start()),
        reader,
        writer,
        Decoder::new(),
        |frame| panic!("{frame:?}"),
    );
    (
        mux,
        Peer {
            stream: there,
            decoder: Decoder::new(),
        },
    )
}

fn chunk() -> ChunkId {
    ChunkId {
        write: WriteId {
            epoch: 1,
            sequence: 2,
        },
        index: 3,
    }
}

fn get(unit: u32) -> Request {
    Request::Get {
        chunk: chunk(),
        unit,
        want: 100,
    }
}

fn put(length: usize) -> Request {
    Request::Put {
        chunk: chunk(),
        unit: 0,
        checksum: 0,
        bytes: vec![7; length].into(),
    }
}

fn done(text: &'static str) -> Reply {
    let bytes = Bytes::from_static(text.as_bytes());
    Reply::Done { bytes, checksum: 0 }
}

fn numbered(reply: Reply) -> u32 {
    let Reply::Done { bytes, .. } = reply else {
        panic!("{reply:?}")
    };
    std::str::from_utf8(&bytes).unwrap().parse().unwrap()
}

/// Spawns a call on its own task.
fn call(link: &MuxLink, request: Request) -> tokio::task::JoinHandle<Reply> {
    let link = link.clone();
    tokio::spawn(async move { link.call(request).await })
}

#[tokio::test]
async fn out_of_order_replies_reach_their_callers() {
    let (mux, mut peer) = connect();
    let links: Vec<MuxLink> = (0..5).map(|member| mux.link(MemberId(member))).collect();
    let calls = (0..500).map(|unit| links[unit as usize % 5].call(get(unit)));
    let serving = async {
        for _ in 0..10 {
            let mut requests = peer.frames(50).await;
            requests.reverse();
            requests.sort_by_key(|frame| frame.header.id.wrapping_mul(2_654_435_761));
            for request in requests {
                assert_eq!(request.header.member.0, request.header.unit % 5);
                peer.answer(&request).await;
            }
        }
    };
    let (replies, ()) = tokio::join!(join_all(calls), serving);
    let numbers: Vec<u32> = replies.into_iter().map(numbered).collect();
    assert_eq!(numbers, (0..500).collect::<Vec<u32>>());
}

#[tokio::test]
async fn peer_close_fails_all_calls() {
    let (mux, mut peer) = connect();
    let link = mux.link(MEMBER);
    let calls: Vec<_> = (0..100).map(|unit| call(&link, get(unit))).collect();
    peer.frames(10).await;
    drop(peer);
    for reply in join_all(calls).await {
        assert_eq!(reply.unwrap(), Reply::Unreachable);
    }
    mux.closed().await;
    assert!(mux.is_closed());
    assert_eq!(
        link.call(get(1)).await,
        Reply::Unreachable,
        "later calls should fail too"
    );
}

#[tokio::test]
async fn close_notifies_callers_and_peer() {
    let (mux, mut peer) = connect();
    let waiting = call(&mux.link(MEMBER), get(1));
    peer.frames(1).await;
    mux.close();
    assert_eq!(waiting.await.unwrap(), Reply::Unreachable);
    assert_eq!(peer.frame().await, None);
}

#[tokio::test]
async fn dropping_last_handle_closes_connection() {
    let (mux, mut peer) = connect();
    let (other, link) = (mux.clone(), mux.link(MEMBER));
    let waiting = call(&link, get(1));
    let request = peer.frame().await.unwrap();
    drop((mux, link));
    peer.answer(&request).await;
    assert_eq!(numbered(waiting.await.unwrap()), 1, "a clone keeps it open");
    drop(other);
    assert_eq!(peer.frame().await, None);
}

#[tokio::test(start_paused = true)]
async fn late_reply_times_out_and_is_ignored() {
    let (mux, mut peer) = connect();
    let link = mux.link(MEMBER);
    let begun = Instant::now();
    let waiting = call(&link, get(1));
    let request = peer.frame().await.unwrap();
    assert_eq!(waiting.await.unwrap(), Reply::Late);
    assert_eq!(begun.elapsed(), CALL_DEADLINE);

    peer.answer(&request).await;
    let next = call(&link, get(2));
    let request = peer.frame().await.unwrap();
    peer.answer(&request).await;
    assert_eq!(numbered(next.await.unwrap()), 2);
}

#[tokio::test]
async fn replies_to_unknown_requests_are_ignored() {
    let (mux, mut peer) = connect();
    peer.send(Reply::DONE.into_frame(999)).await;
    let waiting = call(&mux.link(MEMBER), get(7));
    let request = peer.frame().await.unwrap();
    peer.send(Reply::NotFound.into_frame(request.header.id.wrapping_add(1)))
        .await;
    peer.answer(&request).await;
    assert_eq!(numbered(waiting.await.unwrap()), 7);
}

#[tokio::test]
async fn unsolicited_frames_reach_the_callback() {
    let (here, there) = duplex(1 << 16);
    let (reader, writer) = tokio::io::split(here);
    let (sender, mut frames) = mpsc::unbounded_channel();
    let _mux = Mux::start(reader, writer, Decoder::new(), move |frame| {
        sender.send(frame).unwrap();
    });
    let mut peer = Peer {
        stream: there,
        decoder: Decoder::new(),
    };
    let bye = Frame::new(Header::of(Kind::Bye), Bytes::from_static(b"idle"));
    peer.send(bye.clone()).await;
    assert_eq!(frames.recv().await, Some(bye));
}

#[tokio::test]
async fn invalid_frame_closes_connection() {
    let unknown_status = {
        let mut header = Reply::DONE.into_frame(1).header;
        header.status = 999;
        header.encode()
    };
    for garbage in [[0xff; 48], unknown_status] {
        let (mux, mut peer) = connect();
        let waiting = call(&mux.link(MEMBER), get(1));
        peer.frames(1).await;
        peer.stream.write_all(&garbage).await.unwrap();
        assert_eq!(waiting.await.unwrap(), Reply::Unreachable);
        mux.closed().await;
    }
}

#[tokio::test(start_paused = true)]
async fn canceled_call_releases_credit() {
    let (mux, mut peer) = connect();
    let link = mux.link(MEMBER);
    for _ in 0..20 {
        let calls = (0..MEMBER_CREDIT / MAX_PAYLOAD).map(|_| link.call(put(MAX_PAYLOAD)));
        let left = timeout(Duration::from_millis(10), join_all(calls));
        let (left, _) = tokio::join!(left, async {
            peer.frames(MEMBER_CREDIT / MAX_PAYLOAD).await;
        });
        assert!(left.is_err(), "the calls should time out");
    }
    let waiting = call(&link, put(MAX_PAYLOAD));
    let request = peer.frame().await.unwrap();
    peer.answer(&request).await;
    assert_eq!(numbered(waiting.await.unwrap()), 0);
}

#[tokio::test(start_paused = true)]
async fn frozen_member_exhausts_only_its_own_credit() {
    let (mux, mut peer) = connect();
    let (frozen, well) = (mux.link(MEMBER), mux.link(MemberId(2)));
    let stuck: Vec<_> = (0..100).map(|_| call(&frozen, put(MAX_PAYLOAD))).collect();

    let calls = (0..50).map(|_| well.call(put(MAX_PAYLOAD)));
    let serving = async {
        let (mut served, mut swallowed) = (0, 0);
        while served < 50 {
            let request = peer.frame().await.unwrap();
            match request.header.member {
                MEMBER => swallowed += 1,
                _ => {
                    served += 1;
                    peer.answer(&request).await;
                }
            }
        }
        swallowed
    };
    let begun = Instant::now();
    let (replies, swallowed) = tokio::join!(join_all(calls), serving);
    assert!(
        replies
            .into_iter()
            .all(|reply| matches!(reply, Reply::Done { .. }))
    );
    assert_eq!(begun.elapsed(), Duration::ZERO);
    assert_eq!(swallowed, MEMBER_CREDIT / MAX_PAYLOAD);
    for reply in join_all(stuck).await {
        assert_eq!(reply.unwrap(), Reply::Late);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_time_out_if_peer_does_not_read() {
    let (mux, peer) = connect();
    let links: Vec<MuxLink> = (0..40).map(|member| mux.link(MemberId(member))).collect();
    let calls = links
        .iter()
        .flat_map(|link| (0..8).map(move |_| link.call(put(MAX_PAYLOAD))));
    let begun = Instant::now();
    let replies = join_all(calls).await;
    assert_eq!(begun.elapsed(), CALL_DEADLINE);
    assert!(replies.iter().all(|reply| *reply == Reply::Late));
    sleep(Duration::from_millis(1)).await;
    drop(peer);
}

#[tokio::test]
async fn fan_out_returns_all_replies_in_order() {
    let (mux, mut peer) = connect();
    let (other, mut other_peer) = connect();
    let asked = vec![
        (mux.link(MEMBER), get(1)),
        (other.link(MEMBER), get(2)),
        (mux.link(MEMBER), get(3)),
    ];
    let deadline = std::time::Instant::now() + Duration::from_secs(10);
    let asking = tokio::spawn(ask_at_once(asked, deadline));
    let (mut here, there) = (peer.frames(2).await, other_peer.frames(1).await);
    here.reverse();
    peer.answer(&here[0]).await;
    other_peer.answer(&there[0]).await;
    sleep(Duration::from_millis(10)).await;
    assert!(!asking.is_finished());
    peer.answer(&here[1]).await;
    assert_eq!(asking.await.unwrap(), ["1", "2", "3"].map(done));
}

#[tokio::test(start_paused = true)]
async fn fan_out_tolerates_unresponsive_members() {
    let (mux, mut peer) = connect();
    let (ended, ended_peer) = connect();
    drop(ended_peer);
    ended.closed().await;
    let asked = vec![
        (mux.link(MEMBER), get(1)),
        (mux.link(MEMBER), get(2)),
        (ended.link(MEMBER), get(3)),
    ];
    let deadline = Instant::now() + Duration::from_millis(100);
    let asking = tokio::spawn(ask_at_once(asked, deadline.into_std()));
    let frames = peer.frames(2).await;
    peer.answer(&frames[0]).await;
    let replies = asking.await.unwrap();
    assert_eq!(replies, [done("1"), Reply::Late, Reply::Unreachable]);

    // A late reply does not affect other calls.
    peer.answer(&frames[1]).await;
    let link = mux.link(MEMBER);
    let asking = tokio::spawn(async move { link.call(get(4)).await });
    let frame = peer.frames(1).await.remove(0);
    peer.answer(&frame).await;
    assert_eq!(asking.await.unwrap(), done("4"));
}

#[tokio::test]
async fn request_after_sent_callback_follows_the_unit() {
    let (mux, mut peer) = connect();
    let link = mux.link(MEMBER);
    // Without credit, units wait and other requests overtake them.
    let ahead: Vec<_> = (0..MEMBER_CREDIT / MAX_PAYLOAD)
        .map(|_| call(&link, put(MAX_PAYLOAD)))
        .collect();
    let mut units = peer.frames(ahead.len()).await;
    let (sent, mut on_sent) = tokio::sync::oneshot::channel();
    let waiting = tokio::spawn({
        let link = link.clone();
        async move {
            let sent = || sent.send(()).unwrap();
            link.call_noting(put(MAX_PAYLOAD), sent).await
        }
    });
    let early = call(&link, get(1));
    assert_eq!(peer.frame().await.unwrap().header.kind, Kind::Get);
    assert!(on_sent.try_recv().is_err());

    peer.answer(&units.remove(0)).await;
    on_sent.await.unwrap();
    let late = call(&link, get(2));
    let kinds = peer.frames(2).await.into_iter().map(|it| it.header.kind);
    assert!(kinds.eq([Kind::Put, Kind::Get]));
    mux.close();
    for call in ahead.into_iter().chain([waiting, early, late]) {
        call.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn piggybacked_frame_is_sent_with_next_or_at_deadline() {
    let (mux, mut peer) = connect();
    let (link, began, second) = (mux.link(MEMBER), Instant::now(), Duration::from_secs(1));
    let frame = |unit| get(unit).into_frame(0, MEMBER);
    mux.piggyback(frame(1), (began + 2 * second).into_std());
    assert!(timeout(second, peer.frame()).await.is_err());
    let _next = call(&link, get(2));
    let units = peer.frames(2).await.into_iter().map(|it| it.header.unit);
    assert_eq!((units.collect(), began.elapsed()), (vec![1, 2], second));

    mux.piggyback(frame(3), (began + 3 * second).into_std());
    assert_eq!(peer.frame().await.unwrap(), frame(3));
    assert_eq!(began.elapsed(), 3 * second);
}

#[tokio::test(start_paused = true)]
async fn close_returns_unconfirmed_piggybacked_frames() {
    let (mux, mut peer) = connect();
    let frame = |unit| get(unit).into_frame(0, MEMBER);
    let latest = Instant::now().into_std() + CALL_DEADLINE;
    mux.piggyback(frame(1), latest);
    let answered = call(&mux.link(MEMBER), get(2));
    let frames = peer.frames(2).await;
    mux.piggyback(frame(3), latest);
    peer.answer(&frames[1]).await;
    answered.await.unwrap();
    drop(peer);
    mux.closed().await;
    mux.piggyback(frame(4), latest);
    assert_eq!(mux.close_with_unconfirmed(), [frame(3), frame(4)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_reply_is_lost_when_driver_changes_task() {
    let (mux, mut peer) = connect();
    let link = mux.link(MEMBER);
    tokio::spawn(async move {
        while let Some(request) = peer.frame().await {
            peer.answer(&request).await;
        }
    });
    for _ in 0..50 {
        for concurrency in [200].into_iter().chain([1; 50]) {
            let replies = join_all((0..concurrency).map(|unit| call(&link, get(unit)))).await;
            assert!(
                replies
                    .into_iter()
                    .map(|it| numbered(it.unwrap()))
                    .eq(0..concurrency)
            );
        }
    }
}

#[tokio::test]
async fn call_on_closed_link_yields() {
    let (mux, _peer) = connect();
    mux.close();
    let other = tokio::spawn(async {});
    assert_eq!(mux.link(MEMBER).call(get(1)).await, Reply::Unreachable);
    assert!(other.is_finished());
}

/// Returns a request for a full unit, and the bytes of the reply to the first request of a link.
fn unit_exchange() -> (Request, Vec<u8>, Vec<u8>) {
    let request = Request::Get {
        chunk: chunk(),
        unit: 5,
        want: MAX_PAYLOAD as u32,
    };
    let unit = Vec::from_iter((0..MAX_PAYLOAD).map(|at| (at % 251) as u8));
    let reply = Reply::Done {
        checksum: infinicache_wire::checksum(chunk(), 5, &unit),
        bytes: unit.clone().into(),
    };
    let wire = [&reply.into_frame(1).header.encode()[..], &unit].concat();
    (request, unit, wire)
}

/// Checks that the link has not lost its place in the stream.
async fn assert_next_call_works(link: &MuxLink, peer: &mut Peer) {
    let answering = async {
        let request = peer.frame().await.unwrap();
        peer.answer(&request).await;
    };
    assert_eq!(numbered(tokio::join!(link.call(get(7)), answering).0), 7);
}

#[tokio::test(start_paused = true)]
async fn unit_is_verified_in_its_buffer_however_it_is_split() {
    for (piece, is_damaged) in [(47, false), (5000, false), (1 << 20, false), (5000, true)] {
        let (mux, mut peer) = connect();
        let link = mux.link(MEMBER);
        let (request, unit, mut wire) = unit_exchange();
        wire[100_000] ^= u8::from(is_damaged);
        let mut buffer = vec![0; unit.len()];
        let lender = in_place(async { Lender::new(&mut buffer) }).await;
        let answering = async {
            peer.frame().await;
            for piece in wire.chunks(piece) {
                peer.stream.write_all(piece).await.unwrap();
                tokio::task::yield_now().await;
            }
        };
        let (reply, ()) = tokio::join!(link.call_into(request, lender.loan()), answering);
        assert!(matches!(reply, Reply::Done { bytes, .. } if bytes.is_empty()));
        assert!(lender.verified() == (!is_damaged).then_some(&unit[..]));
        assert_next_call_works(&link, &mut peer).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rest_of_a_unit_is_skipped_once_its_buffer_is_taken_back() {
    let (mux, mut peer) = connect();
    let link = mux.link(MEMBER);
    let (request, unit, wire) = unit_exchange();
    let mut buffer = vec![0; unit.len()];
    let lender = in_place(async { Lender::new(&mut buffer) }).await;
    let calling = timeout(
        Duration::from_secs(1),
        link.call_into(request, lender.loan()),
    );
    let answering = async {
        peer.frame().await;
        peer.stream.write_all(&wire[..100_000]).await.unwrap();
    };
    assert!(tokio::join!(calling, answering).0.is_err());
    drop(lender);
    assert!(buffer[..90_000] == unit[..90_000]);
    buffer.fill(1);
    peer.stream.write_all(&wire[100_000..]).await.unwrap();
    assert_next_call_works(&link, &mut peer).await;
    assert!(buffer.iter().all(|byte| *byte == 1));
}

#[tokio::test(start_paused = true)]
async fn repeated_unit_leaves_the_verified_one_alone() {
    let (request, unit, mut wire) = unit_exchange();
    let mut buffer = vec![0; unit.len()];
    let lender = in_place(async { Lender::new(&mut buffer) }).await;
    for length in [0, unit.len()] {
        let (mux, mut peer) = connect();
        let link = mux.link(MEMBER);
        let answering = async {
            peer.frame().await;
            peer.stream.write_all(&wire).await.unwrap();
        };
        let (reply, ()) = tokio::join!(link.call_into(request.clone(), lender.loan()), answering);
        assert!(matches!(reply, Reply::Done { bytes, .. } if bytes.len() == length));
        assert!(lender.verified() == Some(&unit[..]));
        wire[100_000] ^= 1;
    }
}

#[tokio::test]
async fn reset_that_a_write_meets_first_is_a_failure() {
    // As after a reset, the write fails, and the read then finds an ordinary end.
    let (writer, remote) = duplex(1);
    drop(remote);
    let mux = Mux::start(tokio::io::empty(), writer, Decoder::new(), drop);
    assert_eq!(mux.link(MEMBER).call(get(0)).await, Reply::Unreachable);
    assert!(mux.has_failed());
}
