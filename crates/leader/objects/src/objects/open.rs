//! Opens writes, reserves space for them on their members, and aborts them.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_engine::{Error, Refusal, retry_pauses};
use infinicache_erasure::Code;
use infinicache_host::{clock, fail_point, stall_point};
use infinicache_pool::Member;
use infinicache_wire::{
    ChunkId, MemberId, NodeClass, WriteId,
    control::{Opened, Placed},
};
use tokio::time;
use tracing::debug;

use super::{
    delete::Deletes,
    eviction::Evictor,
    placement::{Placement, in_turn::Position},
    reservation::Reservations,
};
use crate::{
    capacity::{
        InsufficientCapacity, Outlook, Share,
        growth::Growth,
        open_writes::{OpenWrite, OpenWriteState, OpenWrites, PartWrite, ReserveMode},
        sizing::LARGE_BYTES,
    },
    gc_queue::{GcQueue, GcTask},
    keys::database::Database,
    metadata::catalog::retention::Worth,
    metrics::Metrics,
    object::Object,
    role::{ObjectKey, Role},
};

/// The target of a write that rewrites an existing value.
#[derive(Clone, Copy, Debug)]
pub struct Migration {
    /// The class of the nodes that get the new chunks.
    pub class: NodeClass,
    /// True if it should fail rather than evict other values or reduce the parity.
    pub is_optional: bool,
}

/// Opens and aborts writes. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Writes {
    pub(super) open: Arc<OpenWrites>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) reservations: Arc<Reservations>,
    pub(crate) growth: Arc<Growth>,
    pub(super) deletes: Deletes,
    pub(super) reclaimer: Arc<GcQueue>,
    pub(super) metrics: Arc<Metrics>,
    /// The maximum size of a value.
    pub(super) max_object_bytes: u64,
    /// The maximum size of a value that is composed of parts.
    pub(super) max_composed_bytes: u64,
}

impl Writes {
    /// Returns the table of open writes.
    pub(crate) fn open(&self) -> &OpenWrites {
        &self.open
    }

    /// Checks that a value of `size` bytes is allowed.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if it is too large.
    pub(crate) fn check_length(&self, size: u64) -> Result<(), Error> {
        if size <= self.max_object_bytes {
            return Ok(());
        }
        Err(Error::Refused(Refusal::TooLarge))
    }

    /// Like [`Self::check_length`], for a value that is composed of parts.
    pub(crate) fn check_composed_length(&self, size: u64) -> Result<(), Error> {
        if size <= self.max_composed_bytes {
            return Ok(());
        }
        Err(Error::Refused(Refusal::TooLarge))
    }

    /// Checks that its upload stays within the maximum size if the part with the stored `key` gets `size`
    /// bytes. An origin takes larger objects.
    pub(crate) fn check_part_length(&self, key: &[u8], size: u64) -> Result<(), Error> {
        let metadata = &self.deletes.metadata;
        // The key of a part starts with the name of its bucket.
        if metadata.policies.has_origin(Database::key(key)) {
            return Ok(());
        }
        let replaced = metadata.catalog.peek(key).map_or(0, |part| part.size());
        let others = metadata
            .uploads
            .of_part(key)
            .bytes()
            .saturating_sub(replaced);
        self.check_composed_length(others.saturating_add(size))
    }

    /// Opens a write, on the members in `proposal` if they are suitable. A `blind` write may evict
    /// the previous value of its key if there is no space for both. With `part`, `key` is its extent's.
    pub(crate) async fn open_on(
        &self,
        key: Bytes,
        size: Option<u64>,
        blind: bool,
        room_for: ReserveMode,
        proposal: &[MemberId],
        part: Option<PartWrite>,
    ) -> Result<Opened, Error> {
        self.check_length(size.unwrap_or(0))?;
        if let Some(part) = &part {
            self.check_part_length(&part.key, size.unwrap_or(0))?;
        }
        let object_key = self.deletes.metadata.classify(&key);
        let is_page = object_key.role == Role::Page;
        let mut classes = self.placement.classes_for(&key);
        if classes.len() > 1 && size.is_some_and(|size| self.is_overbooked(classes[0], size)) {
            classes.rotate_left(1);
        }
        let narrowed = self
            .placement
            .code_if_narrowed(object_key, classes[0], size);
        let is_large = size >= Some(LARGE_BYTES);
        let needs_nodes = is_large && classes[0].is_memory() && self.growth.may_wait(None);
        let position = match &part {
            _ if !is_large => None,
            Some(part) => Position::of_part(&part.key),
            None => Position::of_page(&key),
        };
        let mut admitted = match narrowed
            .or_else(|| needs_nodes.then(|| self.placement.full_code(object_key, size)))
        {
            Some(code) => Some(Box::pin(self.growth.admit(code, size)).await),
            None => None,
        };
        let mut refusal = None;
        // Pages arrive faster than demotion makes space, so they first look for free space anywhere.
        let has_choice = classes.len() > 1 && is_page;
        let first = if has_choice { 0 } else { classes.len() };
        // A write that one class cannot take overflows to the next.
        for attempt in first..2 * classes.len() {
            let class = classes[attempt % classes.len()];
            let opening = async {
                let in_turn = || self.placement.in_turn(object_key, size, class, position?);
                let (code, members) =
                    match self.current_placement(&key, size, class).or_else(in_turn) {
                        Some(placed) => placed,
                        None => Box::pin(self.place(object_key, size, class, proposal)).await?,
                    };
                let mut write = OpenWrite::new(
                    self.open.next_id_for(&key),
                    key.clone(),
                    object_key.role,
                    code,
                    size,
                    blind,
                    members,
                );
                write.part.clone_from(&part);
                write.is_optional = attempt < classes.len();
                if let Some((admission, waiting_since)) = admitted.take() {
                    let mut state = write.state();
                    (state.admission, state.waiting_since) = (Some(admission), waiting_since);
                }
                self.open_write(write.with_reserve_mode(room_for)).await
            };
            match opening.await {
                Ok(opened) => return Ok(opened),
                Err(error) => refusal = refusal.or(Some(error)),
            }
        }
        Err(refusal.expect("the memory class is always tried"))
    }

    /// Returns the code and members of the current value of `key`, if a new value can reuse them.
    fn current_placement(
        &self,
        key: &[u8],
        size: Option<u64>,
        class: NodeClass,
    ) -> Option<(Code, Vec<Arc<Member>>)> {
        let before = self
            .deletes
            .metadata
            .catalog
            .peek(key)
            .filter(|_| class.is_memory())?;
        self.placement.in_place_of(&before, size?)
    }

    /// Returns whether a large value and the open writes would fill over half of `class`. An open
    /// write can neither change its class if space runs out, nor be demoted.
    fn is_overbooked(&self, class: NodeClass, size: u64) -> bool {
        let half = self.placement.planned_bytes(class) / 2;
        size > infinicache_erasure::UNIT_MAX as u64
            && self
                .open
                .declared_bytes(class)
                .is_some_and(|others| others.saturating_add(size) > half)
    }

    /// Opens the write that migrates the value of `key`.
    pub(super) async fn open_migration(
        &self,
        key: Bytes,
        size: Option<u64>,
        Migration { class, is_optional }: Migration,
    ) -> Result<Opened, Error> {
        let object_key = self.deletes.metadata.classify(&key);
        let (code, members) = self.place(object_key, size, class, &[]).await?;
        let current = self.deletes.metadata.catalog.peek(&key);
        let full = self.placement.full_code(object_key, size).parity();
        let margin = |it: &Arc<Object>| it.chunks_left().saturating_sub(it.code().data());
        if is_optional && code.parity() < current.as_ref().map_or(full, margin).min(full) {
            return Err(Error::Unreachable("too few nodes for full parity".into()));
        }
        if let Some(object) = &current
            && self.placement.breaks_promise(object, code, &members)
        {
            let text = "too few nodes or hosts to protect an unflushed write";
            return Err(Error::Unreachable(text.into()));
        }
        let mut write = OpenWrite::new(
            self.open.next_id_for(&key),
            key.clone(),
            object_key.role,
            code,
            size,
            false,
            members,
        );
        write.migrates = true;
        write.is_optional = is_optional;
        let attributes = current.as_ref().and_then(|it| it.attributes().cloned());
        write.set_attributes(&mut write.state(), attributes);
        let head = current.as_ref().filter(|object| object.is_head());
        write.set_content(
            &mut write.state(),
            head.and_then(|it| it.content().cloned()),
        );
        let from = current.map(|it| it.residence.level());
        write.promotes = from > Some(class.level())
            && self
                .placement
                .classes()
                .iter()
                .any(|it| Some(it.level()) == from);
        self.open_write(write).await
    }

    async fn place(
        &self,
        key: ObjectKey<'_>,
        size: Option<u64>,
        class: NodeClass,
        proposal: &[MemberId],
    ) -> Result<(Code, Vec<Arc<Member>>), Error> {
        let full = self.placement.full_code(key, size);
        let survive = self.placement.must_survive(key);
        self.placement
            .place_value(full, class, proposal, survive)
            .await
    }

    /// Registers a write whose members are chosen, and makes its initial reservation.
    pub(super) async fn open_write(&self, write: OpenWrite) -> Result<Opened, Error> {
        let (id, code, first) = (write.id, write.code, write.initial_bytes());
        let ids = write.state().members.iter().map(|it| it.id).collect();
        let write = Arc::new(write);
        self.open.insert(write.clone());
        let reserved = if write.is_optional {
            self.reserve_all_free(&write)
        } else {
            self.ensure_capacity(id, first).await
        };
        let reserved = match reserved {
            Ok(reserved) => reserved,
            Err(error) => {
                self.abort(id);
                return Err(error);
            }
        };
        Ok(Opened {
            write: id,
            data: code.data() as u8,
            parity: code.parity() as u8,
            members: ids,
            reserved,
            routes: Vec::new(),
            reference: None,
        })
    }

    /// Reserves space for at least the first `bytes` of a write, and returns how many bytes are
    /// covered. With 0, it only checks that the value can ever fit.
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
        let since = clock::now();
        while can_fit && ahead > 0 && self.reserve_free(id, ahead)? == 0 {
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
            if !pressure
                .wait_for_space(&full, needed, since, !write.promotes)
                .await
            {
                if write.promotes {
                    return Err(Error::OutOfMemory("no free space for a promotion".into()));
                }
                break;
            }
        }
        Ok(())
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
            return Ok(0);
        }
        let share = write.share(bytes).max(state.reserved);
        let needed = share - state.reserved;
        if !self.reservations.reserve_unused(&state.members, needed) {
            return Ok(0);
        }
        write.set_reserved(&mut state, share);
        Ok(bytes)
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

    /// Finds another member for a chunk whose member failed.
    pub(super) async fn substitute(&self, write: WriteId, index: u8) -> Result<Placed, Error> {
        let write = self.open.get(write).ok_or(Error::NoWrite)?;
        let mut pauses = retry_pauses();
        // Other chunks of the write are placed concurrently, possibly on the same node.
        for _ in 0..write.code.width() + pauses.len() {
            let substitute = self.place_substitute(&write, index).await?;
            stall_point("substitute").await;
            if write.is_on(index, substitute.id) {
                // It may have failed because it is exiting, which the pool learns a moment later.
                match pauses.next() {
                    Some(pause) => time::sleep(pause).await,
                    None => break,
                }
                continue;
            }
            let attempt = || self.try_substitute(&write, index, &substitute);
            if let Some(placed) = self.reservations.until_capacity(attempt).await? {
                return Ok(placed);
            }
        }
        Err(Error::Unreachable(
            "no replacement node is available".into(),
        ))
    }

    /// Chooses a member on a node that currently has no other chunk of `write`.
    async fn place_substitute(&self, write: &OpenWrite, index: u8) -> Result<Arc<Member>, Error> {
        let (others, failed) = {
            let state = write.state();
            let own = state.members.get(usize::from(index));
            let replaced = state.replaced.iter().map(|(_, member)| member);
            let failed: Vec<usize> = own.into_iter().chain(replaced).map(|it| it.node).collect();
            (state.nodes_except(index), failed)
        };
        let parity = write.code.parity();
        let placed = match self
            .placement
            .place(write.class, 1, parity, &others, &failed)
            .await
        {
            Ok(placed) => placed,
            // The failed node may have a new instance, which is as good as any other.
            Err(_) => {
                self.placement
                    .place(write.class, 1, parity, &others, &[])
                    .await?
            }
        };
        placed.into_iter().next().ok_or(Error::NoWrite)
    }

    /// Moves chunk `index` and its reservation to `substitute`. Returns `None` if another chunk of
    /// the write has been placed on that node meanwhile.
    fn try_substitute(
        &self,
        write: &OpenWrite,
        index: u8,
        substitute: &Arc<Member>,
    ) -> Result<Result<Option<Placed>, InsufficientCapacity>, Error> {
        let mut state = write.state();
        // An abort closes the write before releasing its space, so it will see this reservation.
        self.open.get(write.id).ok_or(Error::NoWrite)?;
        let Some(member) = state.members.get(usize::from(index)).cloned() else {
            return Err(Error::Refused(
                format!("the write has no chunk {index}").into(),
            ));
        };
        if member.id == substitute.id {
            return Err(Error::Unreachable(
                "no replacement node is available".into(),
            ));
        }
        let shares_node = state.nodes_except(index).contains(&substitute.node);
        if shares_node && !fail_point("one_chunk_a_node") {
            return Ok(Ok(None));
        }
        let taken = state.reserved;
        let share = Share {
            member: substitute.clone(),
            bytes: taken,
            total: taken.max(write.share(write.size.unwrap_or(0))),
        };
        if let Err(insufficient) = self.reserve_capacity(&[share], write, &mut state) {
            return Ok(Err(insufficient));
        }
        member.memory.release(taken);
        state.substitute(index, substitute.clone());
        Ok(Ok(Some(Placed {
            member: substitute.id,
            route: None,
        })))
    }

    /// Aborts a write and frees its chunks, unless the next leader may adopt them.
    pub(super) fn abort(&self, write: WriteId) {
        let Some(write) = self.open.close(write) else {
            return;
        };
        self.metrics.write_aborted();
        let is_for_successor = self.open.is_handing_over() && !write.state().finishing;
        if !is_for_successor {
            self.release(&write);
        }
    }

    /// Reserves `shares` for a write, and records whether that evicted its key's previous value.
    fn reserve_capacity(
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
        let by = Evictor {
            key: Some(&write.key),
            blind: write.blind,
            upload: upload.as_deref(),
            capacity: upload.as_ref().map_or(0, capacity),
            has_other_copy: shares.iter().any(|it| it.member.memory.free() < it.total)
                && (write.reserve_mode == ReserveMode::Sparing || self.has_other_copy(write)),
        };
        let catalog = &self.deletes.metadata.catalog;
        self.reservations.reserve_shares(shares, by, |victim| {
            // The value of the key goes with any of its extents.
            let is_gone = write.blind && victim.is_internal() && catalog.peek(&write.key).is_none();
            state.evicted_previous_value |= victim.key() == write.key || is_gone;
        })
    }

    /// Returns whether the bytes of `write` also exist at a source or in the backing store.
    fn has_other_copy(&self, write: &OpenWrite) -> bool {
        let (metadata, key) = (&self.deletes.metadata, &write.key);
        let is_copied = |it: Arc<Object>| {
            it.residence.is_being_restored() || write.migrates && it.has_other_copy()
        };
        // An internal object may be the only copy, even if its key is that of an origin's object.
        let has_origin = metadata.policies.has_origin(key) && !write.role.is_internal();
        has_origin
            || write.role == Role::Page
            || metadata
                .catalog
                .retention()
                .worth_of_key(write.object_key())
                == Worth::Refetchable
            || write
                .part
                .as_ref()
                .is_some_and(|part| part.upload.role() == Role::Staged)
            || metadata.catalog.peek(key).is_some_and(is_copied)
    }

    /// Adjusts the reservation of a committed write to the exact size of its object.
    pub(super) fn settle_reservation(&self, write: &OpenWrite, object: &Object) {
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

    /// Frees the chunks and the reservation of an aborted write.
    fn release(&self, write: &OpenWrite) {
        let mut state = write.state();
        self.free_replaced(write.id, &state);
        // Members may have completed their chunks, so a new leader could recover the write.
        if state.finishing && !fail_point("given_up_is_removed") {
            let holders = (0u8..).zip(state.members.iter().map(|member| member.id));
            let data = write.code.data();
            self.deletes
                .add_tombstone(&write.key, write.id, data, holders);
        }
        let taken = std::mem::take(&mut state.reserved);
        for (index, member) in state.members.iter().enumerate() {
            member.memory.release(taken);
            let chunk = ChunkId {
                write: write.id,
                index: index as u8,
            };
            self.reclaimer.push(GcTask::Free(chunk, member.id));
        }
    }

    /// Frees the chunks that have moved to other members.
    fn free_replaced(&self, write: WriteId, state: &OpenWriteState) {
        for (index, member) in &state.replaced {
            let chunk = ChunkId {
                write,
                index: *index,
            };
            // The old member may have completed the chunk without its reply arriving.
            if state.finishing && self.deletes.membership.may_be_member(member.id) {
                self.deletes
                    .metadata
                    .tombstones
                    .add_orphan(chunk, member.id);
            }
            self.reclaimer.push(GcTask::Free(chunk, member.id));
        }
    }

    /// Aborts the writes that have been idle for too long.
    pub(crate) fn abort_idle(&self) {
        for write in self.open.idle(clock::now()) {
            debug!(%write, "aborting idle write");
            self.abort(write);
        }
    }
}

#[cfg(test)]
mod tests;
