//! Tests the order, the confirmation and the expiry of requests.

use std::time::Duration;

use futures_util::FutureExt;
use infinicache_wire::{ChunkId, MemberId, Request, WriteId};

use super::*;
use crate::mux::round::Round;

fn begin(slots: &mut Slots, deadline: Instant) -> u32 {
    slots.begin(frame(), deadline, deadline)
}

fn frame() -> Frame {
    Request::ReadState.into_frame(NO_REPLY_ID, MemberId(1))
}

#[test]
fn only_later_reply_confirms_piggybacked_frame() {
    for last in [7, u32::MAX - 1] {
        let now = Instant::now();
        let mut slots = Slots {
            last,
            ..Slots::default()
        };
        let earlier = begin(&mut slots, now);
        slots.piggyback(frame(), now);
        let later = begin(&mut slots, now);
        slots.piggyback(frame(), now);
        // Older node versions reply to every frame.
        for id in [earlier, NO_REPLY_ID, later + 1] {
            slots.on_reply(id, Reply::DONE);
        }
        assert_eq!(slots.unconfirmed.len(), 2);
        slots.on_reply(later, Reply::DONE);
        assert_eq!(slots.unconfirmed.len(), 1);
    }
}

#[test]
fn piggybacked_frames_do_not_hide_in_flight_requests() {
    let (mut slots, now) = (Slots::default(), Instant::now());
    slots.piggyback(frame(), now);
    begin(&mut slots, now);
    assert!(!slots.has_in_flight());
    slots.fill(&mut Outbox::new());
    slots.piggyback(frame(), now);
    assert!(slots.has_in_flight());
}

#[test]
fn expected_length_is_that_of_the_next_request() {
    let (mut slots, now) = (Slots::default(), Instant::now());
    let mut get = frame();
    (get.header.kind, get.header.want) = (Kind::Get, 9_000);
    let ids = [begin(&mut slots, now), slots.begin(get, now, now)];
    let expected = ids.map(|id| {
        let expected = slots.expected();
        slots.on_reply(id, Reply::DONE);
        expected
    });
    assert_eq!((expected, slots.expected()), ([0, 9_000], 0));
}

#[test]
fn abandoned_requests_leave_at_most_one_batch() {
    let (mut slots, now) = (Slots::default(), Instant::now());
    for _ in 0..10 * BATCH {
        let (left, late) = (begin(&mut slots, now), begin(&mut slots, now));
        slots.release(left);
        slots.tick(now);
        assert_eq!(slots.poll(late, Waker::noop()), Poll::Ready(Reply::Late));
    }
    assert_eq!(
        (slots.queue.len(), slots.slots.len(), slots.waiting),
        (BATCH, 0, 0)
    );
    assert_eq!(slots.vouched, None);
}

#[test]
fn alarm_fires_for_each_deadline_in_order() {
    let (mut slots, now) = (Slots::default(), Instant::now());
    let at = |seconds| now + Duration::from_secs(seconds);
    let [last, first, answered] = [3, 1, 2].map(|it| begin(&mut slots, at(it)));
    slots.on_reply(answered, Reply::DONE);
    assert_eq!(slots.alarm, Some(at(1)));
    slots.tick(at(1));
    assert_eq!(slots.poll(first, Waker::noop()), Poll::Ready(Reply::Late));
    assert_eq!(
        (slots.poll(last, Waker::noop()), slots.alarm),
        (Poll::Pending, Some(at(3)))
    );
    slots.tick(at(3));
    assert_eq!(
        (slots.release(answered), slots.alarm),
        (Some(Reply::DONE), None)
    );
}

#[test]
fn wrapping_ids_skip_those_in_use() {
    let (mut slots, now) = (Slots::default(), Instant::now());
    assert_eq!(begin(&mut slots, now), 1);
    slots.last = u32::MAX;
    assert_eq!(begin(&mut slots, now), 2);
}

fn with_batches() -> Slots {
    Slots {
        has_batches: true,
        ..Slots::default()
    }
}

/// Returns a frame of `kind` that its `unit` tells from others.
fn numbered(kind: Kind, unit: u32) -> Frame {
    let chunk = ChunkId {
        write: WriteId {
            epoch: 1,
            sequence: 1,
        },
        index: 0,
    };
    let finish = Request::Finish {
        chunk,
        units: unit,
        label: vec![0; 1_000].into(),
    };
    let mut frame = finish.into_frame(NO_REPLY_ID, MemberId(1));
    frame.header.kind = kind;
    frame
}

/// Asks for a commit, and returns the future of its reply.
fn ask(slots: &mut Slots, unit: u32, at: Instant) -> impl Future<Output = Reply> + use<> {
    let (round, mut places) = Round::new(1);
    slots.ask(numbered(Kind::Finish, unit), places.next().unwrap(), at, at);
    async move { round.replies().await.remove(0) }
}

fn queued(slots: &mut Slots) -> Vec<Kind> {
    slots.close_batch();
    slots.queue.iter().map(|frame| frame.header.kind).collect()
}

#[test]
fn requests_share_a_frame_and_get_their_own_replies() {
    let (mut slots, now) = (with_batches(), Instant::now());
    let first = ask(&mut slots, 1, now + Duration::from_millis(1));
    slots.piggyback(numbered(Kind::Free, 0), now);
    let second = ask(&mut slots, 2, now);
    assert_eq!(queued(&mut slots), [Kind::Batch]);
    let execute = |request| match request {
        Request::Finish { units: 2, .. } => Reply::Full,
        _ => Reply::DONE,
    };
    let reply = batch::answer(slots.queue[0].clone(), execute).unwrap();
    slots.on_reply(reply.header.id, Reply::from_frame(reply).unwrap());
    assert_eq!(first.now_or_never(), Some(Reply::DONE));
    assert_eq!(second.now_or_never(), Some(Reply::Full));
    assert_eq!((slots.vouched, slots.waiting), (Some(now), 0));
    assert!(slots.unconfirmed.is_empty());
}

#[test]
fn lone_request_and_older_node_get_plain_frames() {
    let (mut slots, now) = (with_batches(), Instant::now());
    slots.piggyback(numbered(Kind::Free, 0), now);
    drop(ask(&mut slots, 1, now));
    assert_eq!(queued(&mut slots), [Kind::Free, Kind::Finish]);
    let mut older = Slots::default();
    drop([1, 2].map(|unit| ask(&mut older, unit, now)));
    assert_eq!(queued(&mut older), [Kind::Finish, Kind::Finish]);
}

#[test]
fn only_a_unit_overtakes_a_batch_and_never_a_piggybacked_frame() {
    for (kind, has_piggybacked, expected) in [
        (Kind::Put, false, [Kind::Put, Kind::Batch]),
        (Kind::Put, true, [Kind::Batch, Kind::Put]),
        (Kind::Free, false, [Kind::Batch, Kind::Free]),
    ] {
        let (mut slots, now) = (with_batches(), Instant::now());
        drop([1, 2].map(|unit| ask(&mut slots, unit, now)));
        if has_piggybacked {
            slots.piggyback(numbered(Kind::Free, 0), now);
        }
        slots.begin(numbered(kind, 3), now, now);
        assert_eq!(queued(&mut slots), expected);
    }
}

#[test]
fn full_batch_does_not_confirm_the_frame_that_closed_it() {
    let (mut slots, now) = (with_batches(), Instant::now());
    while slots.batch.has_room(&numbered(Kind::Free, 0), None) {
        drop(ask(&mut slots, 1, now));
    }
    slots.piggyback(numbered(Kind::Free, 0), now);
    assert_eq!(queued(&mut slots), [Kind::Batch, Kind::Free]);
    slots.on_reply(slots.queue[0].header.id, Reply::DONE);
    assert_eq!(slots.unconfirmed.len(), 1);
}

#[test]
fn late_batch_stays_queued_only_for_its_piggybacked_frames() {
    let (mut slots, now) = (with_batches(), Instant::now());
    for round in 0..2 * BATCH {
        let asked = [1, 2].map(|unit| ask(&mut slots, unit, now));
        if round == BATCH + 1 {
            slots.piggyback(numbered(Kind::Free, 0), now);
        }
        slots.tick(now);
        assert_eq!(
            asked.map(FutureExt::now_or_never),
            [Some(Reply::Late), Some(Reply::Late)]
        );
    }
    assert_eq!(
        (slots.queue.len(), slots.rounds.len(), slots.waiting),
        (BATCH + 1, 0, 0)
    );
}

#[test]
fn closing_fails_queued_and_open_batches() {
    let (mut slots, now) = (with_batches(), Instant::now());
    let queued = ask(&mut slots, 1, now);
    // Its deadline is too far from the first one's.
    let open = ask(&mut slots, 2, now + Duration::from_secs(1));
    assert_eq!(slots.queue.len(), 1);
    slots.close();
    for asked in [queued, open, ask(&mut slots, 3, now)] {
        assert_eq!(asked.now_or_never(), Some(Reply::Unreachable));
    }
}
