//! Takes free room for a write, and waits for more while the pool may still grow.

use infinicache_engine::Error;

use super::open::Writes;
use crate::capacity::{
    InsufficientCapacity, Outlook, Share,
    open_writes::{OpenWrite, OpenWriteState},
};

impl Writes {
    /// Takes `shares` from free memory. Returns `None` if the write should evict rather than wait.
    ///
    /// It takes nothing unless the rest of the value fits too. So one of several concurrent writes can
    /// always finish, and its chunks can then move to make room for the others.
    pub(super) fn take_while_growing(
        &self,
        write: &OpenWrite,
        state: &mut OpenWriteState,
        shares: &[Share],
    ) -> Option<Result<(), InsufficientCapacity>> {
        if write.migrates || !write.class.is_memory() || !self.growth.may_wait(state.waiting_since)
        {
            return None;
        }
        let headroom = |share: &Share| self.growth.headroom(&share.member);
        let taken = self.reservations.reserve_leaving(shares, headroom);
        Some(taken.map_err(|share| {
            self.growth.start_waiting(&mut state.waiting_since);
            InsufficientCapacity::on(share, share.in_all, Outlook::Growing)
        }))
    }

    /// Takes all the room that a write needs, without waiting or evicting.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`] if it is not free.
    pub(super) fn take_all_unused(&self, write: &OpenWrite) -> Result<u64, Error> {
        let size = write.size.ok_or(Error::NoWrite)?;
        if self.take_unused(write.id, size)? < size {
            return Err(Error::OutOfMemory("no free room for a second copy".into()));
        }
        Ok(size)
    }
}
