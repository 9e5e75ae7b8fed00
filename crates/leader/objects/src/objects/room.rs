//! Reserves free space for a write, and waits for more while the pool can still grow.

use infinicache_engine::Error;

use super::{eviction::Evictor, open::Writes};
use crate::{
    capacity::{
        InsufficientCapacity, Outlook, Share,
        open_writes::{OpenWrite, OpenWriteState},
    },
    loss::MayEvict,
};

/// The bytes on a member that the heads of a few writes need.
const HEADS_BYTES: u64 = 8 << 10;

impl Writes {
    /// Returns whether every memory node can take a head without evicting a recently used only copy.
    pub fn has_room_for_heads(&self) -> bool {
        let members = self.deletes.quorum.members.all().into_iter();
        let full = members.filter(|member| {
            member.class.is_memory()
                && !member.must_evacuate()
                && member.memory.free() < HEADS_BYTES
        });
        // With no bytes, this only checks that the total could be freed.
        let shares = Vec::from_iter(full.map(|member| Share {
            member,
            bytes: 0,
            total: HEADS_BYTES,
        }));
        let by = Evictor {
            may_evict: MayEvict::CopiesAndIdleValues,
            ..Evictor::default()
        };
        shares.is_empty()
            || self.growth.may_wait(None)
            || self.placement.has_classes()
            || self
                .reservations
                .reserve_shares(&shares, by, |_| ())
                .is_ok()
    }

    /// Reserves `shares` from free space. Returns `None` if the write should evict instead.
    ///
    /// It reserves nothing unless the rest of the value fits too. So one of several concurrent
    /// writes can always finish, and its chunks can then move to make space for the others.
    pub(super) fn reserve_while_growing(
        &self,
        write: &OpenWrite,
        state: &mut OpenWriteState,
        shares: &[Share],
    ) -> Option<Result<(), InsufficientCapacity>> {
        if write.migration.is_some()
            || !write.class.is_memory()
            || !self.growth.may_wait(state.waiting_since)
        {
            return None;
        }
        let headroom = |share: &Share| self.growth.headroom(&share.member);
        let taken = self.reservations.planner.reserve_leaving(shares, headroom);
        Some(taken.map_err(|share| {
            self.growth.start_waiting(&mut state.waiting_since);
            InsufficientCapacity::on(share, share.total, Outlook::Growing)
        }))
    }

    /// Reserves free space for the whole value of a write, without waiting.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`] if there is not enough.
    pub(super) fn reserve_all_free(&self, write: &OpenWrite) -> Result<u64, Error> {
        let size = write.size.ok_or(Error::NoWrite)?;
        if self.reserve_free(write.id, size)? < size {
            return Err(Error::OutOfMemory("no free space for a second copy".into()));
        }
        Ok(size)
    }
}
