//! Gathers small requests into one [batch](infinicache_wire::batch) until the driver writes.
//!
//! Nothing waits for a batch to fill: it has what was queued between two writes, from any callers.

use std::time::{Duration, Instant};

use infinicache_wire::{Frame, Kind, Reply, batch, frame::NO_REPLY_ID};

use super::round::Place;

/// How much the deadlines in one batch may differ. All of its requests expire at that of the first.
const MAX_DEADLINE_SPREAD: Duration = Duration::from_millis(10);

/// The ID of a request that expects a reply, until its frame is sent. In a batch it stays.
const UNASSIGNED_ID: u32 = NO_REPLY_ID + 1;

/// The frames at the end of a connection's queue that others may still join.
#[derive(Debug, Default)]
pub(super) struct OpenBatch {
    frames: Vec<Frame>,
    bytes: usize,
    /// `None` while all frames are piggybacked.
    callers: Option<Callers>,
}

/// Those who wait for the reply to one frame.
#[derive(Debug)]
pub(super) struct Callers {
    /// The start time of the first request, on the lease clock. That of a later one would promise too much.
    pub(super) made: Instant,
    pub(super) deadline: Instant,
    /// False if the frame must be sent even after the deadline, because it has piggybacked ones.
    pub(super) may_be_dropped: bool,
    places: Vec<Place>,
    is_batch: bool,
}

impl Callers {
    /// Returns the caller of a request that has a frame of its own.
    pub(super) fn one(place: Place, made: Instant, deadline: Instant) -> Self {
        Self {
            made,
            deadline,
            may_be_dropped: true,
            places: vec![place],
            is_batch: false,
        }
    }

    /// Gives each caller its part of `reply`.
    pub(super) fn answer(mut self, reply: Reply) {
        if self.is_batch {
            for (place, reply) in self.places.into_iter().zip(batch::replies(reply)) {
                place.answer(reply);
            }
        } else if let Some(place) = self.places.pop() {
            place.answer(reply);
        }
    }
}

impl OpenBatch {
    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Returns whether `frame` fits, with the `deadline` of its reply if it needs one.
    pub(super) fn has_room(&self, frame: &Frame, deadline: Option<Instant>) -> bool {
        let is_near = |(first, deadline): (&Callers, Instant)| {
            deadline.max(first.deadline) - deadline.min(first.deadline) <= MAX_DEADLINE_SPREAD
        };
        self.bytes + batch::packed_len(frame) <= batch::MAX_BYTES
            && self.callers.as_ref().zip(deadline).is_none_or(is_near)
    }

    /// Returns whether a later frame of `kind` may be sent first. A unit may, so that the commits of many values stay
    /// together. It must not overtake a piggybacked frame, which its reply would confirm.
    pub(super) fn may_follow(&self, kind: Kind) -> bool {
        kind == Kind::Put && !self.has_piggybacked()
    }

    fn has_piggybacked(&self) -> bool {
        self.frames.len()
            > self
                .callers
                .as_ref()
                .map_or(0, |callers| callers.places.len())
    }

    /// Adds a frame that expects no reply.
    pub(super) fn piggyback(&mut self, mut frame: Frame) {
        frame.header.id = NO_REPLY_ID;
        self.push(frame);
    }

    /// Adds a request whose reply goes to `place`.
    pub(super) fn ask(&mut self, mut frame: Frame, place: Place, made: Instant, deadline: Instant) {
        frame.header.id = UNASSIGNED_ID;
        self.push(frame);
        match &mut self.callers {
            Some(callers) => {
                // Callers read the clock before they lock the queue.
                callers.made = callers.made.min(made);
                callers.places.push(place);
            }
            None => self.callers = Some(Callers::one(place, made, deadline)),
        }
    }

    fn push(&mut self, frame: Frame) {
        self.bytes += batch::packed_len(&frame);
        self.frames.push(frame);
    }

    /// Empties the batch, and returns its frames in order. The last of them has the callers, if there are any.
    ///
    /// A lone request is not worth a copy. It is packed only if its reply must vouch for frames behind it.
    pub(super) fn close(&mut self) -> (impl Iterator<Item = Frame>, Option<Callers>) {
        let may_be_dropped = !self.has_piggybacked();
        let mut callers = self.callers.take();
        let ends_unanswered = self
            .frames
            .last()
            .is_some_and(|last| last.header.id == NO_REPLY_ID);
        if let Some(callers) = &mut callers
            && (callers.places.len() > 1 || ends_unanswered)
        {
            let packed = batch::pack(&self.frames);
            self.frames.clear();
            self.frames.push(packed);
            callers.is_batch = true;
            callers.may_be_dropped = may_be_dropped;
        }
        self.bytes = 0;
        (self.frames.drain(..), callers)
    }
}
