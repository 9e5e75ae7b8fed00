//! Tests the order, the confirmation and the expiry of requests.

use std::time::Duration;

use futures_util::FutureExt;
use infinicache_wire::{MemberId, Request};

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

/// Asks for a round of one request, and returns the future of its reply.
fn ask(slots: &mut Slots, at: Instant) -> impl Future<Output = Reply> + use<> {
    let (round, mut places) = Round::new(1);
    slots.ask(frame(), places.next().unwrap(), at, at);
    async move { round.replies().await.remove(0) }
}

#[test]
fn reply_reaches_its_round_and_confirms_earlier_frames() {
    let (mut slots, now) = (Slots::default(), Instant::now());
    slots.piggyback(frame(), now);
    let asked = ask(&mut slots, now);
    slots.on_reply(slots.last, Reply::Full);
    assert_eq!(asked.now_or_never(), Some(Reply::Full));
    assert_eq!((slots.vouched, slots.waiting), (Some(now), 0));
    assert!(slots.unconfirmed.is_empty());
}

#[test]
fn late_rounds_leave_at_most_one_batch() {
    let (mut slots, now) = (Slots::default(), Instant::now());
    for _ in 0..2 * BATCH {
        let asked = ask(&mut slots, now);
        slots.tick(now);
        assert_eq!(asked.now_or_never(), Some(Reply::Late));
    }
    assert_eq!(
        (slots.queue.len(), slots.rounds.len(), slots.waiting),
        (BATCH, 0, 0)
    );
}

#[test]
fn closing_fails_earlier_and_later_rounds() {
    let (mut slots, now) = (Slots::default(), Instant::now());
    let earlier = ask(&mut slots, now);
    slots.close();
    for asked in [earlier, ask(&mut slots, now)] {
        assert_eq!(asked.now_or_never(), Some(Reply::Unreachable));
    }
}
