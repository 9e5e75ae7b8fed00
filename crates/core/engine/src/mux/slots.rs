//! Slots: the requests of one connection that wait to be written, or for their answers.
//!
//! No I/O and no clock: callers, the driver and the time come in. The slots wake who has to go on.

use std::{
    collections::VecDeque,
    task::{Poll, Waker},
    time::Instant,
};

use infinicache_host::hash::IdMap;
use infinicache_wire::{Frame, Kind, Outbox, Reply, frame::UNANSWERED};

use super::overlap::Overlap;

/// Frames that are written at once, and that stay in the queue though their callers have left.
pub(super) const BATCH: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Slots {
    slots: IdMap<u32, Slot>,
    last: u32,
    /// The last request that moves a unit.
    last_unit: u32,
    /// The request that was answered last. A member usually answers the next one next.
    last_answered: u32,
    pub(super) overlap: Overlap,
    /// How many have no answer yet.
    waiting: usize,
    queue: VecDeque<Frame>,
    /// How many of those have no slot.
    posted: usize,
    /// Piggybacked frames that the peer may not have read, each with the last request before it.
    unconfirmed: VecDeque<(u32, Frame)>,
    /// Whether the queue is to be written now.
    pub(super) is_due: bool,
    /// When the queue is due, if nothing makes it so before.
    due_at: Option<Instant>,
    /// No deadline is before this. An answer does not put it off: so the timer is seldom set.
    pub(super) alarm: Option<Instant>,
    /// When the last request was made that was answered, by the clock of leases.
    pub(super) vouched: Option<Instant>,
    pub(super) is_closed: bool,
    /// Of the driver, unless it has been woken.
    pub(super) driver: Option<Waker>,
}

#[derive(Debug)]
enum Slot {
    Waiting {
        made: Instant,
        deadline: Instant,
        /// Bytes of the unit that it asks for.
        want: u32,
        caller: Option<Waker>,
    },
    Answered(Reply),
}

impl Slot {
    fn deadline(&self) -> Option<Instant> {
        match self {
            Self::Waiting { deadline, .. } => Some(*deadline),
            Self::Answered(_) => None,
        }
    }

    /// Takes the first answer; when its request was made.
    fn answer(&mut self, reply: Reply) -> Option<Instant> {
        let Self::Waiting { made, caller, .. } = self else {
            return None;
        };
        let (made, caller) = (*made, caller.take());
        *self = Self::Answered(reply);
        caller.into_iter().for_each(Waker::wake);
        Some(made)
    }
}

impl Slots {
    /// Queues a request that was `made` by the clock of leases; its id.
    pub(super) fn begin(&mut self, mut frame: Frame, made: Instant, deadline: Instant) -> u32 {
        if self.is_closed {
            return UNANSWERED;
        }
        self.last = self.last.wrapping_add(1);
        while self.last == UNANSWERED || self.slots.contains_key(&self.last) {
            self.last = self.last.wrapping_add(1);
        }
        if matches!(frame.header.kind, Kind::Put | Kind::Get | Kind::Store) {
            self.overlap.note(self.slots.contains_key(&self.last_unit));
            self.last_unit = self.last;
        }
        frame.header.id = self.last;
        let want = match frame.header.kind {
            Kind::Get => frame.header.want,
            _ => 0,
        };
        self.queue.push_back(frame);
        self.slots.insert(
            self.last,
            Slot::Waiting {
                made,
                deadline,
                want,
                caller: None,
            },
        );
        self.waiting += 1;
        self.ring_by(deadline);
        self.flush();
        self.last
    }

    /// Queues a frame that nothing is answered to; whether there was room.
    pub(super) fn post(&mut self, frame: Frame) -> bool {
        let has_room = !self.is_closed && self.queue.len() < BATCH;
        if has_room {
            self.queue_unanswered(frame);
            self.flush();
        }
        has_room
    }

    /// Queues a frame that leaves with the next one, or alone at `latest`. The answer to any later
    /// request confirms it.
    pub(super) fn piggyback(&mut self, frame: Frame, latest: Instant) {
        self.unconfirmed.push_back((self.last, frame.clone()));
        if !self.is_closed {
            self.queue_unanswered(frame);
            self.due_at = Some(self.due_at.map_or(latest, |before| before.min(latest)));
            self.ring_by(latest);
        }
    }

    /// Takes the piggybacked frames that the peer may not have read, in their order.
    pub(super) fn take_unconfirmed(&mut self) -> Vec<Frame> {
        self.unconfirmed.drain(..).map(|(_, frame)| frame).collect()
    }

    /// Bytes of payload that the next answer is likely to have.
    pub(super) fn expected(&self) -> usize {
        match self.slots.get(&self.last_answered.wrapping_add(1)) {
            Some(Slot::Waiting { want, .. }) => *want as usize,
            _ => 0,
        }
    }

    /// Whether requests were written that have no answer yet.
    pub(super) fn has_in_flight(&self) -> bool {
        self.waiting > self.queue.len() - self.posted
    }

    /// Moves the next frames to an outbox.
    pub(super) fn fill(&mut self, outbox: &mut Outbox) {
        let count = self.queue.len().min(BATCH);
        for frame in self.queue.drain(..count) {
            self.posted -= usize::from(frame.header.id == UNANSWERED);
            outbox.push(frame);
        }
        (self.is_due, self.due_at) = (!self.queue.is_empty(), None);
    }

    /// The peer has answered. The caller may have left.
    pub(super) fn answered(&mut self, id: u32, reply: Reply) {
        if id != UNANSWERED {
            self.last_answered = id;
        }
        let Some(made) = self.slots.get_mut(&id).and_then(|slot| slot.answer(reply)) else {
            return;
        };
        self.waiting -= 1;
        self.vouched = self.vouched.max(Some(made));
        let is_before = |(last, _): &mut (u32, Frame)| id.wrapping_sub(*last).cast_signed() > 0;
        while self.unconfirmed.pop_front_if(is_before).is_some() {}
    }

    /// Takes the answer to a request, which frees its slot.
    pub(super) fn poll(&mut self, id: u32, waker: &Waker) -> Poll<Reply> {
        if let Some(Slot::Waiting { caller, .. }) = self.slots.get_mut(&id) {
            caller
                .get_or_insert_with(|| waker.clone())
                .clone_from(waker);
            return Poll::Pending;
        }
        Poll::Ready(self.leave(id).unwrap_or(Reply::Unreachable))
    }

    /// Frees a slot; the answer in it. A long queue forgets the request, and so is no longer than a
    /// batch and the callers that wait.
    pub(super) fn leave(&mut self, id: u32) -> Option<Reply> {
        let reply = match self.slots.remove(&id)? {
            Slot::Answered(reply) => Some(reply),
            Slot::Waiting { .. } => None,
        };
        self.waiting -= usize::from(reply.is_none());
        if matches!(reply, None | Some(Reply::Late))
            && let Some(at) = self
                .queue
                .iter()
                .skip(BATCH)
                .position(|it| it.header.id == id)
        {
            self.queue.remove(BATCH + at);
        }
        reply
    }

    /// The alarm has rung.
    pub(super) fn tick(&mut self, now: Instant) {
        for slot in self.slots.values_mut() {
            if slot.deadline().is_some_and(|deadline| deadline <= now) {
                slot.answer(Reply::Late);
                self.waiting -= 1;
            }
        }
        self.is_due |= self.due_at.take_if(|at| *at <= now).is_some();
        self.alarm = self
            .slots
            .values()
            .filter_map(Slot::deadline)
            .chain(self.due_at)
            .min();
    }

    /// No more answers come.
    pub(super) fn close(&mut self) {
        for slot in self.slots.values_mut() {
            slot.answer(Reply::Unreachable);
        }
        (self.is_closed, self.waiting, self.posted) = (true, 0, 0);
        self.queue.clear();
        self.wake_driver();
    }

    fn queue_unanswered(&mut self, mut frame: Frame) {
        frame.header.id = UNANSWERED;
        self.posted += 1;
        self.queue.push_back(frame);
    }

    /// Has the driver write the queue.
    fn flush(&mut self) {
        self.is_due = true;
        self.wake_driver();
    }

    fn ring_by(&mut self, at: Instant) {
        if self.alarm.is_none_or(|alarm| at < alarm) {
            self.alarm = Some(at);
            self.wake_driver();
        }
    }

    fn wake_driver(&mut self) {
        self.driver.take().into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use infinicache_wire::{MemberId, Request};

    use super::*;

    fn begin(slots: &mut Slots, deadline: Instant) -> u32 {
        slots.begin(frame(), deadline, deadline)
    }

    fn frame() -> Frame {
        Request::ReadState.into_frame(UNANSWERED, MemberId(1))
    }

    #[test]
    fn only_the_answer_to_a_later_request_confirms_a_piggybacked_frame() {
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
            // A node of an earlier version answers every frame.
            for id in [earlier, UNANSWERED, later + 1] {
                slots.answered(id, Reply::DONE);
            }
            assert_eq!(slots.unconfirmed.len(), 2);
            slots.answered(later, Reply::DONE);
            assert_eq!(slots.unconfirmed.len(), 1);
        }
    }

    #[test]
    fn piggybacked_frames_hide_no_request_in_flight() {
        let (mut slots, now) = (Slots::default(), Instant::now());
        slots.piggyback(frame(), now);
        begin(&mut slots, now);
        assert!(!slots.has_in_flight());
        slots.fill(&mut Outbox::new());
        slots.piggyback(frame(), now);
        assert!(slots.has_in_flight());
    }

    #[test]
    fn the_unit_that_was_asked_for_next_is_expected() {
        let (mut slots, now) = (Slots::default(), Instant::now());
        let mut get = frame();
        (get.header.kind, get.header.want) = (Kind::Get, 9_000);
        let ids = [begin(&mut slots, now), slots.begin(get, now, now)];
        let expected = ids.map(|id| {
            let expected = slots.expected();
            slots.answered(id, Reply::DONE);
            expected
        });
        assert_eq!((expected, slots.expected()), ([0, 9_000], 0));
    }

    #[test]
    fn callers_that_leave_or_are_late_leave_a_batch_behind_at_most() {
        let (mut slots, now) = (Slots::default(), Instant::now());
        for _ in 0..10 * BATCH {
            let (left, late) = (begin(&mut slots, now), begin(&mut slots, now));
            slots.leave(left);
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
    fn one_alarm_rings_for_each_deadline_in_turn() {
        let (mut slots, now) = (Slots::default(), Instant::now());
        let at = |seconds| now + Duration::from_secs(seconds);
        let [last, first, answered] = [3, 1, 2].map(|it| begin(&mut slots, at(it)));
        slots.answered(answered, Reply::DONE);
        assert_eq!(slots.alarm, Some(at(1)));
        slots.tick(at(1));
        assert_eq!(slots.poll(first, Waker::noop()), Poll::Ready(Reply::Late));
        assert_eq!(
            (slots.poll(last, Waker::noop()), slots.alarm),
            (Poll::Pending, Some(at(3)))
        );
        slots.tick(at(3));
        assert_eq!(
            (slots.leave(answered), slots.alarm),
            (Some(Reply::DONE), None)
        );
    }

    #[test]
    fn ids_that_wrap_around_pass_those_in_use() {
        let (mut slots, now) = (Slots::default(), Instant::now());
        assert_eq!(begin(&mut slots, now), 1);
        slots.last = u32::MAX;
        assert_eq!(begin(&mut slots, now), 2);
    }
}
