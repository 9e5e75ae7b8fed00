//! Tracks the requests of one connection that are queued or awaiting a reply.
//!
//! This is a state machine without I/O or a clock. It wakes the callers and the driver as needed.

use std::{
    collections::VecDeque,
    task::{Poll, Waker},
    time::Instant,
};

use infinicache_host::hash::IdMap;
use infinicache_wire::{Frame, Kind, Outbox, Reply, frame::NO_REPLY_ID};
use tokio::sync::OwnedSemaphorePermit;

use super::{in_place::Destination, overlap::Overlap, round::Place};

/// The maximum frames per write. Also the number of queued frames kept after cancellation.
pub(super) const BATCH: usize = 64;

/// The maximum number of queued frames that expect no reply. A batch of reads posts one per value.
const MAX_POSTED: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Slots {
    slots: IdMap<u32, Slot>,
    /// The requests whose replies go to rounds, by ID.
    rounds: IdMap<u32, RoundSlot>,
    last: u32,
    /// The ID of the last request that transfers a unit.
    last_unit: u32,
    /// The ID of the last reply. Members usually reply in order.
    last_answered: u32,
    pub(super) overlap: Overlap,
    /// The number of requests without a reply.
    waiting: usize,
    queue: VecDeque<Frame>,
    /// The number of frames that have left the queue, and of those that the socket has taken.
    taken: u64,
    written: u64,
    /// The callers that wait for the next write.
    awaiting_write: Vec<Waker>,
    /// The number of queued frames that have no slot.
    posted: usize,
    /// Piggybacked frames that the peer may not have read, each with the preceding request's ID.
    unconfirmed: VecDeque<(u32, Frame)>,
    /// True if the queue should be written now.
    pub(super) is_due: bool,
    /// The latest time at which the queue must be written.
    due_at: Option<Instant>,
    /// A lower bound on all deadlines. Replies do not postpone it, so the timer is rarely reset.
    pub(super) alarm: Option<Instant>,
    /// The latest start time of any request that got a reply, on the lease clock.
    pub(super) vouched: Option<Instant>,
    pub(super) is_closed: bool,
    /// The driver's waker, or `None` if it has already been woken.
    pub(super) driver: Option<Waker>,
}

#[derive(Debug)]
enum Slot {
    Waiting {
        made: Instant,
        deadline: Instant,
        /// The length of the requested unit in bytes.
        want: u32,
        caller: Option<Waker>,
        /// The member's credit that the request uses.
        credit: Option<OwnedSemaphorePermit>,
        destination: Option<Box<Destination>>,
    },
    Answered(Reply),
}

/// A request whose reply goes to a round.
#[derive(Debug)]
struct RoundSlot {
    made: Instant,
    deadline: Instant,
    place: Place,
}

impl Slot {
    fn deadline(&self) -> Option<Instant> {
        match self {
            Self::Waiting { deadline, .. } => Some(*deadline),
            Self::Answered(_) => None,
        }
    }

    /// Stores the reply and returns the request's start time, or `None` if it already has a reply.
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
    /// Queues a request and returns its ID. `made` is its start time on the lease clock.
    pub(super) fn begin(&mut self, frame: Frame, made: Instant, deadline: Instant) -> u32 {
        if self.is_closed {
            return NO_REPLY_ID;
        }
        let want = match frame.header.kind {
            Kind::Get => frame.header.want,
            _ => 0,
        };
        self.queue_request(frame);
        self.slots.insert(
            self.last,
            Slot::Waiting {
                made,
                deadline,
                want,
                caller: None,
                credit: None,
                destination: None,
            },
        );
        self.set_alarm_by(deadline);
        self.flush();
        self.last
    }

    /// Queues a request whose reply goes to `place`.
    pub(super) fn ask(&mut self, frame: Frame, place: Place, made: Instant, deadline: Instant) {
        if self.is_closed {
            return;
        }
        self.queue_request(frame);
        let slot = RoundSlot {
            made,
            deadline,
            place,
        };
        self.rounds.insert(self.last, slot);
        self.set_alarm_by(deadline);
        self.flush();
    }

    /// Queues `frame` with a new ID, which becomes `last`.
    fn queue_request(&mut self, mut frame: Frame) {
        self.last = self.last.wrapping_add(1);
        while self.last == NO_REPLY_ID || self.is_pending(self.last) {
            self.last = self.last.wrapping_add(1);
        }
        if matches!(frame.header.kind, Kind::Put | Kind::Get | Kind::Store) {
            self.overlap.record(self.is_pending(self.last_unit));
            self.last_unit = self.last;
        }
        frame.header.id = self.last;
        self.queue.push_back(frame);
        self.waiting += 1;
    }

    fn is_pending(&self, id: u32) -> bool {
        self.slots.contains_key(&id) || self.rounds.contains_key(&id)
    }

    /// Holds `permit` until request `id` is answered or canceled. The caller must not hold it: an
    /// upload that waits for its commit is not polled, and would block all writes to the member.
    pub(super) fn hold_credit(&mut self, id: u32, permit: OwnedSemaphorePermit) {
        if let Some(Slot::Waiting { credit, .. }) = self.slots.get_mut(&id) {
            *credit = Some(permit);
        }
    }

    /// Sets the buffer in which the reply to request `id` should arrive.
    pub(super) fn set_destination(&mut self, id: u32, buffer: Box<Destination>) {
        if let Some(Slot::Waiting {
            destination, want, ..
        }) = self.slots.get_mut(&id)
        {
            *destination = Some(buffer);
            // The decoder must not prepare a buffer of its own.
            *want = 0;
        }
    }

    pub(super) fn take_destination(&mut self, id: u32) -> Option<Box<Destination>> {
        match self.slots.get_mut(&id)? {
            Slot::Waiting { destination, .. } => destination.take(),
            Slot::Answered(_) => None,
        }
    }

    /// Queues a frame that expects no reply. Returns false if the queue is full or closed.
    pub(super) fn post(&mut self, frame: Frame) -> bool {
        let has_room = !self.is_closed && self.posted < MAX_POSTED;
        if has_room {
            self.queue_unanswered(frame);
            self.flush();
        }
        has_room
    }

    /// Queues a frame to be sent with the next one, or on its own at `latest`. A reply to any later
    /// request confirms it.
    pub(super) fn piggyback(&mut self, frame: Frame, latest: Instant) {
        self.unconfirmed.push_back((self.last, frame.clone()));
        if !self.is_closed {
            self.queue_unanswered(frame);
            self.due_at = Some(self.due_at.map_or(latest, |before| before.min(latest)));
            self.set_alarm_by(latest);
        }
    }

    /// Takes the piggybacked frames that the peer may not have read, in order.
    pub(super) fn take_unconfirmed(&mut self) -> Vec<Frame> {
        self.unconfirmed.drain(..).map(|(_, frame)| frame).collect()
    }

    /// Returns the likely payload length of the next reply, in bytes.
    pub(super) fn expected(&self) -> usize {
        match self.slots.get(&self.last_answered.wrapping_add(1)) {
            Some(Slot::Waiting { want, .. }) => *want as usize,
            _ => 0,
        }
    }

    /// Returns whether any written request is still awaiting its reply.
    pub(super) fn has_in_flight(&self) -> bool {
        self.waiting > self.queue.len() - self.posted
    }

    /// Moves the next batch of frames to `outbox`.
    pub(super) fn fill(&mut self, outbox: &mut Outbox) {
        let count = self.queue.len().min(BATCH);
        self.taken += count as u64;
        for frame in self.queue.drain(..count) {
            self.posted -= usize::from(frame.header.id == NO_REPLY_ID);
            outbox.push(frame);
        }
        (self.is_due, self.due_at) = (!self.queue.is_empty(), None);
    }

    /// Returns the position of the last queued frame.
    pub(super) fn end_of_queue(&self) -> u64 {
        self.taken + self.queue.len() as u64
    }

    /// Records that the socket has taken the last batch.
    pub(super) fn on_written(&mut self) {
        self.written = self.taken;
        self.awaiting_write.drain(..).for_each(Waker::wake);
    }

    /// Returns whether the frame at `position` has been written. If not, the next write wakes `waker`.
    pub(super) fn is_written(&mut self, position: u64, waker: &Waker) -> bool {
        let is_written = self.written >= position;
        if !is_written
            && !self
                .awaiting_write
                .iter()
                .any(|other| other.will_wake(waker))
        {
            self.awaiting_write.push(waker.clone());
        }
        is_written
    }

    /// Delivers a reply to its slot, or discards it if the call was canceled.
    pub(super) fn on_reply(&mut self, id: u32, reply: Reply) {
        if id != NO_REPLY_ID {
            self.last_answered = id;
        }
        let made = if let Some(slot) = self.slots.get_mut(&id) {
            slot.answer(reply)
        } else {
            self.rounds.remove(&id).map(|slot| {
                slot.place.answer(reply);
                slot.made
            })
        };
        let Some(made) = made else { return };
        self.waiting -= 1;
        self.vouched = self.vouched.max(Some(made));
        let is_before = |(last, _): &mut (u32, Frame)| id.wrapping_sub(*last).cast_signed() > 0;
        while self.unconfirmed.pop_front_if(is_before).is_some() {}
    }

    /// Polls for the reply to a request, and frees the slot when it is ready.
    pub(super) fn poll(&mut self, id: u32, waker: &Waker) -> Poll<Reply> {
        if let Some(Slot::Waiting { caller, .. }) = self.slots.get_mut(&id) {
            caller
                .get_or_insert_with(|| waker.clone())
                .clone_from(waker);
            return Poll::Pending;
        }
        Poll::Ready(self.release(id).unwrap_or(Reply::Unreachable))
    }

    /// Frees a slot and returns its reply, if any. An unsent request beyond the first batch is
    /// dequeued, which bounds the queue to one batch plus the callers still waiting.
    pub(super) fn release(&mut self, id: u32) -> Option<Reply> {
        let reply = match self.slots.remove(&id)? {
            Slot::Answered(reply) => Some(reply),
            Slot::Waiting { .. } => None,
        };
        self.waiting -= usize::from(reply.is_none());
        if matches!(reply, None | Some(Reply::Late)) {
            self.dequeue(id);
        }
        reply
    }

    fn dequeue(&mut self, id: u32) {
        let mut unsent = self.queue.iter().skip(BATCH);
        if let Some(at) = unsent.position(|frame| frame.header.id == id) {
            self.queue.remove(BATCH + at);
        }
    }

    /// Handles the alarm: expires overdue requests and computes the next alarm.
    pub(super) fn tick(&mut self, now: Instant) {
        for (id, slot) in Vec::from_iter(self.rounds.extract_if(|_, slot| slot.deadline <= now)) {
            self.dequeue(id);
            slot.place.answer(Reply::Late);
            self.waiting -= 1;
        }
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
            .chain(self.rounds.values().map(|slot| slot.deadline))
            .chain(self.due_at)
            .min();
    }

    /// Fails all pending requests and rejects new ones.
    pub(super) fn close(&mut self) {
        for slot in self.slots.values_mut() {
            slot.answer(Reply::Unreachable);
        }
        (self.is_closed, self.waiting, self.posted) = (true, 0, 0);
        self.queue.clear();
        // Their places become `Unreachable`.
        self.rounds.clear();
        self.wake_driver();
    }

    fn queue_unanswered(&mut self, mut frame: Frame) {
        frame.header.id = NO_REPLY_ID;
        self.posted += 1;
        self.queue.push_back(frame);
    }

    /// Wakes the driver to write the queue.
    fn flush(&mut self) {
        self.is_due = true;
        self.wake_driver();
    }

    fn set_alarm_by(&mut self, at: Instant) {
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
mod tests;
