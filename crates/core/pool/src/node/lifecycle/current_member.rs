//! A lifecycle's record of the node's current member.

use std::time::Instant;

use infinicache_wire::{InstanceId, MemberId};

/// The identity and last known state of a node's current member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CurrentMember {
    pub(crate) id: MemberId,
    pub(crate) instance: InstanceId,
    /// The last time that anything was received from it.
    pub(crate) last_seen: Instant,
    /// True if its session has ended.
    pub(crate) resting: bool,
    pub(super) pinged: Instant,
    pub(super) linked: bool,
    pub(super) draining: bool,
    /// The send time of the pending preflight.
    pub(super) preflight: Option<Instant>,
}

impl CurrentMember {
    /// Creates the record of a member that has just connected.
    pub(super) fn linked(id: MemberId, instance: InstanceId, now: Instant) -> Self {
        Self {
            id,
            instance,
            last_seen: now,
            resting: false,
            pinged: now,
            linked: true,
            draining: false,
            preflight: None,
        }
    }

    /// Returns whether chunks may be placed on it.
    pub(crate) fn takes_chunks(&self) -> bool {
        self.linked && !self.draining
    }

    /// Returns whether it is known to be about to exit.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining
    }

    /// Records that something was received at `then`. Any message satisfies an earlier preflight.
    pub(crate) fn record_activity(&mut self, then: Instant) {
        self.last_seen = self.last_seen.max(then);
        self.preflight = self.preflight.filter(|sent| *sent >= then);
    }

    /// Ends the preflight sent at `sent`. Returns whether nothing has been received since then.
    pub(crate) fn expire_preflight(&mut self, sent: Instant) -> bool {
        self.preflight.take_if(|it| *it == sent).is_some()
    }

    /// Records that it is about to exit. It may still reconnect if its link breaks.
    pub(crate) fn start_draining(&mut self) {
        self.draining = true;
    }
}
