//! The progress of an upload: the state of each chunk, and the steps that are in flight.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::Pin,
    task::{Context, Poll},
    time::Instant,
};

use infinicache_wire::{MemberId, Reply};

use crate::{error::Error, unit::Unit};

/// The destination and progress of one chunk.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) member: MemberId,
    /// The next stripe to send.
    pub(super) next: u32,
    /// The first stripe from which `member` has, or will be sent, every unit.
    pub(super) complete_from: u32,
    /// True if the member failed and has not been replaced yet.
    pub(super) down: bool,
    /// The time of the first failure since a unit was last acknowledged.
    pub(super) failing_since: Option<Instant>,
    /// Units sent but not acknowledged, by stripe.
    pub(super) unacknowledged: BTreeMap<u32, Unit>,
}

impl Chunk {
    pub(super) fn new(member: MemberId) -> Self {
        Self {
            member,
            next: 0,
            complete_from: 0,
            down: false,
            failing_since: None,
            unacknowledged: BTreeMap::new(),
        }
    }

    /// Returns whether some of the chunk's units must be rebuilt.
    pub(super) fn needs_rebuild(&self) -> bool {
        self.complete_from > 0
    }

    /// Returns whether the member still has to acknowledge a unit.
    pub(super) fn awaits_ack(&self) -> bool {
        !self.down && !self.unacknowledged.is_empty()
    }

    /// Marks the member as failed. The trailing run of unacknowledged units can be resent to a
    /// replacement, and all earlier units must be rebuilt.
    pub(super) fn fail(&mut self) {
        self.down = true;
        let mut whole_from = self.next;
        for stripe in self.unacknowledged.keys().rev() {
            if stripe + 1 != whole_from {
                break;
            }
            whole_from = *stripe;
        }
        self.complete_from = whole_from;
        self.unacknowledged = self.unacknowledged.split_off(&whole_from);
    }

    /// Drops the buffered units, so everything sent so far must be rebuilt.
    pub(super) fn release_sent(&mut self) {
        self.complete_from = self.next;
        self.unacknowledged.clear();
    }
}

/// The result of an asynchronous step of a write.
pub(super) enum Step {
    Put {
        index: usize,
        stripe: u32,
        reply: Reply,
    },
    Replaced {
        index: usize,
        by: Result<MemberId, Error>,
    },
}

impl Step {
    /// Returns the index of the chunk that the step concerns.
    pub(super) fn index(&self) -> usize {
        match self {
            Self::Put { index, .. } | Self::Replaced { index, .. } => *index,
        }
    }
}

/// A step in progress.
pub(super) struct Pending {
    /// The chunk index, if the step is a unit awaiting its acknowledgement.
    pub(super) unit_of: Option<usize>,
    pub(super) step: Pin<Box<dyn Future<Output = Step> + Send>>,
}

impl Future for Pending {
    type Output = Step;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Step> {
        self.step.as_mut().poll(context)
    }
}
