//! Extends the reservation of an open write as its bytes arrive, and settles it at the commit.

use std::sync::Arc;

use infinicache_engine::Error;
use infinicache_erasure::Code;
use infinicache_host::{boxed, clock, fail_point};
use infinicache_pool::Member;
use infinicache_wire::WriteId;
use tracing::trace;

use super::Writes;
use crate::{
    capacity::{
        InsufficientCapacity, Outlook, Share,
        open_writes::{OpenWrite, OpenWriteState},
    },
    object::Object,
    objects::eviction::Evictor,
};

impl Writes {
    /// Reserves space for at least the first `bytes` of a write, and returns how many bytes are
    /// covered. With 0, it only checks that the value can ever fit.
    #[boxed]
    pub(crate) async fn ensure_capacity(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        if self.placement.has_classes() {
            Box::pin(self.wait_for_demotion(write, bytes)).await?;
        }
        self.reservations
            .until_capacity(|| self.try_ensure_capacity(write, bytes))
            .await
    }

    /// Tries to reserve space without eviction, waiting for cold values to move to the next class.
    async fn wait_for_demotion(&self, id: WriteId, bytes: u64) -> Result<(), Error> {
        let write = self.open.get(id).ok_or(Error::NoWrite)?;
        let (ahead, pressure) = (
            write.ahead(bytes),
            self.reservations.pressures.of(write.class),
        );
        let total = write.share(write.size.unwrap_or(ahead));
        let can_fit = write
            .state()
            .members
            .iter()
            .all(|it| total <= it.memory.planned());
        // A head has no bytes, but its label needs room too.
        let has_arrived =
            ahead > 0 || write.size == Some(0) && !fail_point("heads_wait_for_demotion");
        let since = clock::now();
        while can_fit && has_arrived && !self.try_reserve_free(id, ahead)? {
            let (needed, full) = {
                let state = write.state();
                let needed = write.share(ahead).saturating_sub(state.reserved);
                (
                    needed,
                    state
                        .members
                        .iter()
                        .find(|it| it.memory.free() < needed)
                        .cloned(),
                )
            };
            let Some(full) = full else { break };
            let may_evict = self.reservations.may_evict(&write);
            if !pressure
                .wait_for_space(&full, needed, since, may_evict)
                .await
            {
                break;
            }
        }
        Ok(())
    }

    /// Waits for cold values to move to the next class, until `substitute` has room for what `write` has reserved.
    pub(super) async fn wait_for_demotion_from(&self, substitute: &Member, write: &OpenWrite) {
        let pressure = self.reservations.pressures.of(write.class);
        let needed = write.state().reserved;
        let since = clock::now();
        while substitute.memory.free() < needed {
            let may_evict = self.reservations.may_evict(write);
            let waiting = pressure.wait_for_space(substitute, needed, since, may_evict);
            if !waiting.await {
                break;
            }
        }
    }

    fn try_ensure_capacity(
        &self,
        write: WriteId,
        bytes: u64,
    ) -> Result<Result<u64, InsufficientCapacity>, Error> {
        let write = self.open.get(write).ok_or(Error::NoWrite)?;
        let in_full_stripes = bytes.saturating_sub(self.stripe_bytes(write.code));
        self.check_length(in_full_stripes)?;
        let ahead = write.ahead(bytes);
        write.touch();

        let mut state = write.state();
        // An abort closes the write before releasing its space, so it will see this reservation.
        self.open.get(write.id).ok_or(Error::NoWrite)?;
        // A value that can never fit must not empty the cache before it fails.
        let total = write.share(write.size.unwrap_or(ahead));
        if let Some(member) = state
            .members
            .iter()
            .find(|member| total > member.memory.planned())
        {
            let text = format!(
                "the value needs {total} bytes on a node with a capacity of {}",
                member.memory.capacity()
            );
            return Err(Error::OutOfMemory(text));
        }
        if let Err(outlook) = self
            .reservations
            .count_for_quotas(&write, &mut state, ahead)?
        {
            let insufficient = InsufficientCapacity::over_quota(&state.members[0], ahead, outlook);
            return Ok(Err(insufficient));
        }
        // An empty value has arrived in full from the start.
        let has_arrived = ahead > 0 || write.size == Some(0);
        let taken = state.reserved;
        let share = if has_arrived {
            write.share(ahead).max(taken)
        } else {
            taken
        };
        if share > taken || !has_arrived {
            let of_member = |member: &Arc<Member>| Share {
                member: member.clone(),
                bytes: share - taken,
                total: total.max(share) - taken
                    + if taken == 0 {
                        write.headroom(member)
                    } else {
                        0
                    },
            };
            let shares: Vec<Share> = state.members.iter().map(of_member).collect();
            if let Some(outcome) = self.reserve_while_growing(&write, &mut state, &shares) {
                let outcome = outcome.inspect(|()| write.set_reserved(&mut state, share));
                return Ok(outcome.map(|()| ahead));
            }
            if write.size != Some(ahead)
                && let Some(full) = shares.iter().find(|it| !it.is_free())
                && self.is_crowded(&write)
            {
                return Ok(Err(InsufficientCapacity::over_quota(
                    &full.member,
                    full.bytes,
                    Outlook::Uncertain,
                )));
            }
            if let Err(insufficient) = self.reserve_capacity(&shares, &write, &mut state) {
                return Ok(Err(insufficient));
            }
            write.set_reserved(&mut state, share);
        }
        Ok(Ok(ahead))
    }

    /// Reserves free space for the first `bytes` of a write. Returns `bytes`, or 0 if there is not
    /// enough.
    pub(crate) fn reserve_free(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        let is_reserved = self.try_reserve_free(write, bytes)?;
        Ok(if is_reserved { bytes } else { 0 })
    }

    fn try_reserve_free(&self, write: WriteId, bytes: u64) -> Result<bool, Error> {
        let write = self.open.get(write).ok_or(Error::NoWrite)?;
        write.touch();
        let mut state = write.state();
        // An abort closes the write before releasing its space, so it will see this reservation.
        self.open.get(write.id).ok_or(Error::NoWrite)?;
        if self
            .reservations
            .count_for_quotas(&write, &mut state, bytes)?
            .is_err()
        {
            return Ok(false);
        }
        let share = write.share(bytes).max(state.reserved);
        let needed = share - state.reserved;
        let planner = &self.reservations.planner;
        if !planner.reserve_unused(&state.members, needed) {
            return Ok(false);
        }
        write.set_reserved(&mut state, share);
        Ok(true)
    }

    /// Counts `bytes` that a head shares with other values toward its quotas, evicting if necessary.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`] if too little can be evicted.
    pub(crate) async fn count_shared(&self, write: WriteId, bytes: u64) -> Result<(), Error> {
        let write = self.open.get(write).ok_or(Error::NoWrite)?;
        let attempt =
            || {
                let mut state = write.state();
                let counted = self
                    .reservations
                    .count_for_quotas(&write, &mut state, bytes)?;
                Ok(counted
                    .map_err(|it| InsufficientCapacity::over_quota(&state.members[0], bytes, it)))
            };
        self.reservations.until_capacity(attempt).await
    }

    /// Returns whether other open writes have reserved over half of the class. If so, `write` may
    /// not evict until all of it has arrived, so that stalled clients cannot empty the cache.
    fn is_crowded(&self, write: &OpenWrite) -> bool {
        self.open.reserved_by_others(write) > self.placement.planned_bytes(write.class) / 2
    }

    fn stripe_bytes(&self, code: Code) -> u64 {
        (code.data() * infinicache_erasure::UNIT_MAX) as u64
    }

    /// Reserves `shares` for a write, and records whether that evicted its key's previous value.
    pub(super) fn reserve_capacity(
        &self,
        shares: &[Share],
        write: &OpenWrite,
        state: &mut OpenWriteState,
    ) -> Result<(), InsufficientCapacity> {
        let upload = write.upload(state);
        let capacity = |_: &_| {
            let raw = self.placement.planned_bytes(write.class);
            let full = self.placement.full_code(write.object_key(), None);
            let code = self.placement.grown_code(full, write.class);
            raw / code.width() as u64 * code.data() as u64
        };
        let catalog = &self.deletes.metadata.catalog;
        let mut by = Evictor {
            key: Some(&write.key),
            blind: write.blind,
            upload: upload.as_deref(),
            capacity: upload.as_ref().map_or(0, capacity),
            ..Evictor::default()
        };
        // Most writes find free space, and need not look up their rank. Another write may take that space first, so a move
        // is always limited.
        if write.migration.is_some() || shares.iter().any(|it| it.member.memory.free() < it.total) {
            by.may_evict = self.reservations.may_evict(write);
            by.last_use = catalog.peek(&write.key).map_or(0, |it| it.last_use());
        }
        self.reservations.reserve_shares(shares, by, |victim| {
            if write.migration.is_some() {
                let (victim, moved) = (victim.key().escape_ascii(), write.key.escape_ascii());
                trace!(event = "evicted_for_move", %victim, %moved, "evicted for a move");
            }
            // The value of the key goes with any of its extents.
            let is_gone = write.blind && victim.is_internal() && catalog.peek(&write.key).is_none();
            state.evicted_previous_value |= victim.key() == write.key || is_gone;
        })
    }

    /// Adjusts the reservation of a committed write to the exact size of its object.
    pub(crate) fn settle_reservation(&self, write: &OpenWrite, object: &Object) {
        let mut state = write.state();
        let taken = std::mem::take(&mut state.reserved);
        for (index, member) in state.members.iter().enumerate() {
            let footprint = object.footprint(index);
            if footprint != taken {
                member.memory.allocate(footprint);
                member.memory.release(taken);
            }
            member.memory.count_chunk(true);
        }
        self.free_replaced(write.id, &state);
    }
}
