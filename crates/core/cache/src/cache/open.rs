//! A write gets members, and room on them.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_engine::{Error, retry_pauses};
use infinicache_erasure::Code;
use infinicache_host::{clock, fail_point, stall_point};
use infinicache_pool::Member;
use infinicache_wire::{
    ChunkId, MemberId, NodeClass, WriteId,
    control::{Opened, Placed},
};
use tokio::time;
use tracing::debug;

use super::{delete::Deletes, placement::Placement, reservation::Reservations};
use crate::{
    capacity::{
        InsufficientCapacity, Outlook, Share,
        growth::Growth,
        open_writes::{OpenWrite, OpenWriteState, OpenWrites, RoomFor},
    },
    gc_queue::{GcQueue, GcTask},
    metadata::catalog::Object,
    metrics::Metrics,
};

/// Where a value is rewritten.
#[derive(Clone, Copy, Debug)]
pub(super) struct Migration {
    pub(super) class: NodeClass,
    /// Whether it fails rather than evict other values or reduce the parity.
    pub(super) is_optional: bool,
}

/// Opens writes and gives them up. Clones are handles to the same.
#[derive(Clone)]
pub(crate) struct Writes {
    pub(super) open: Arc<OpenWrites>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) reservations: Arc<Reservations>,
    pub(crate) growth: Arc<Growth>,
    pub(super) deletes: Deletes,
    pub(super) reclaimer: Arc<GcQueue>,
    pub(super) metrics: Arc<Metrics>,
    /// The longest value.
    pub(super) max_object_bytes: u64,
}

impl Writes {
    /// The open writes.
    pub(crate) fn open(&self) -> &OpenWrites {
        &self.open
    }

    /// Whether a value may be so long.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if it may not.
    pub(crate) fn check_length(&self, size: u64) -> Result<(), Error> {
        if size <= self.max_object_bytes {
            return Ok(());
        }
        let text = "string exceeds maximum allowed size (max-object-bytes)";
        Err(Error::Refused(text.into()))
    }

    /// Opens a write; `proposal` is taken if it can be. The old value of a `blind` write's key goes
    /// before the new one is there, if there is no room for both.
    pub(crate) async fn open_on(
        &self,
        key: Bytes,
        size: Option<u64>,
        blind: bool,
        room_for: RoomFor,
        proposal: &[MemberId],
    ) -> Result<Opened, Error> {
        self.check_length(size.unwrap_or(0))?;
        let mut classes = self.placement.classes_for(&key);
        if classes.len() > 1 && size.is_some_and(|size| self.is_overbooked(classes[0], size)) {
            classes.rotate_left(1);
        }
        let narrowed = self.placement.code_if_narrowed(&key, classes[0], size);
        let mut admitted = match narrowed {
            Some(code) => Some(Box::pin(self.growth.admit(code, size)).await),
            None => None,
        };
        let mut refusal = None;
        // What a class cannot take overflows to the next.
        for class in classes {
            let opening = async {
                let (code, members) = match self.in_place(&key, size, class) {
                    Some(placed) => placed,
                    None => Box::pin(self.place(&key, size, class, proposal)).await?,
                };
                let write =
                    OpenWrite::new(self.open.next_id(), key.clone(), code, size, blind, members);
                if let Some((admission, waiting_since)) = admitted.take() {
                    let mut state = write.state();
                    (state.admission, state.waiting_since) = (Some(admission), waiting_since);
                }
                self.open_write(write.with_room_for(room_for)).await
            };
            match opening.await {
                Ok(opened) => return Ok(opened),
                Err(error) => refusal = refusal.or(Some(error)),
            }
        }
        Err(refusal.expect("there always is memory"))
    }

    /// The code and the members of the value that a key has, if the next one can have them too.
    fn in_place(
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

    /// Whether a long value and those that are on their way would fill half of a class. None of them can
    /// change its class when it finds no room later, and none can be demoted before it is whole.
    fn is_overbooked(&self, class: NodeClass, size: u64) -> bool {
        let half = self.placement.planned_bytes(class) / 2;
        size > infinicache_erasure::UNIT_MAX as u64
            && self
                .open
                .announced(class)
                .is_some_and(|others| others.saturating_add(size) > half)
    }

    /// Opens the write by which the value of `key` migrates.
    pub(super) async fn open_migration(
        &self,
        key: Bytes,
        size: Option<u64>,
        Migration { class, is_optional }: Migration,
    ) -> Result<Opened, Error> {
        let (code, members) = self.place(&key, size, class, &[]).await?;
        if is_optional && code.parity() < self.placement.full_code(&key, size).parity() {
            return Err(Error::Unreachable("too few nodes for its parity".into()));
        }
        let mut write = OpenWrite::new(self.open.next_id(), key, code, size, false, members);
        write.migrates = true;
        write.is_optional = is_optional;
        let from = self
            .deletes
            .metadata
            .catalog
            .peek(&write.key)
            .map(|it| it.residence.level());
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
        key: &[u8],
        size: Option<u64>,
        class: NodeClass,
        proposal: &[MemberId],
    ) -> Result<(Code, Vec<Arc<Member>>), Error> {
        let place = |code: Code| {
            self.placement
                .place(class, code.width(), code.parity(), &[])
        };
        let code = self.placement.code_for(key, class, size)?;
        if let Some(members) = self.placement.accept(class, proposal, code) {
            return Ok((code, members));
        }
        if let Ok(members) = place(code).await {
            return Ok((code, members));
        }
        // By now it is known which nodes do not wake: the others may be enough for a narrower code.
        let code = self.placement.code_for(key, class, size)?;
        Ok((code, place(code).await?))
    }

    /// Opens a write that has its members.
    pub(super) async fn open_write(&self, write: OpenWrite) -> Result<Opened, Error> {
        let (id, code, first) = (write.id, write.code, write.first());
        let ids = write.state().members.iter().map(|it| it.id).collect();
        let write = Arc::new(write);
        self.open.insert(write.clone());
        let reserved = if write.is_optional {
            self.take_all_unused(&write)
        } else {
            self.ensure_capacity(id, first).await
        };
        let reserved = match reserved {
            Ok(reserved) => reserved,
            Err(error) => {
                self.give_up(id);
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

    /// Makes room for the first `bytes` of a write's value, which are there, and perhaps for
    /// more. For none, it only looks whether the value can ever fit.
    pub(crate) async fn ensure_capacity(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        if self.placement.has_classes() {
            Box::pin(self.wait_for_demotion(write, bytes)).await?;
        }
        self.reservations
            .until_capacity(|| self.try_ensure_capacity(write, bytes))
            .await
    }

    /// Takes that room without eviction, if cold values move to the next class in time.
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
        while can_fit && ahead > 0 && self.take_unused(id, ahead)? == 0 {
            let (needed, full) = {
                let state = write.state();
                let needed = write.share(ahead).saturating_sub(state.taken);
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
                .wait_for_room(&full, needed, since, !write.promotes)
                .await
            {
                if write.promotes {
                    return Err(Error::OutOfMemory("a promotion evicts nothing".into()));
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
        // A write is closed before its room is given back: what is entered now, will be.
        self.open.get(write.id).ok_or(Error::NoWrite)?;
        // What could never fit must not empty the cache on its way.
        let total = write.share(write.size.unwrap_or(ahead));
        if let Some(member) = state
            .members
            .iter()
            .find(|member| total > member.memory.planned())
        {
            let text = format!(
                "{total} bytes needed on a node of {}",
                member.memory.capacity()
            );
            return Err(Error::OutOfMemory(text));
        }
        let incoming = &mut state.incoming;
        if let Err(outlook) = self
            .reservations
            .count_for_quotas(&write, incoming, ahead)?
        {
            let insufficient = InsufficientCapacity::in_quota(&state.members[0], ahead, outlook);
            return Ok(Err(insufficient));
        }
        // An empty value is there already.
        let is_there = ahead > 0 || write.size == Some(0);
        let taken = state.taken;
        let share = if is_there {
            write.share(ahead).max(taken)
        } else {
            taken
        };
        if share > taken || !is_there {
            let of_member = |member: &Arc<Member>| Share {
                member: member.clone(),
                bytes: share - taken,
                in_all: total.max(share) - taken,
            };
            let shares: Vec<Share> = state.members.iter().map(of_member).collect();
            if let Some(outcome) = self.take_while_growing(&write, &mut state, &shares) {
                let outcome = outcome.inspect(|()| write.has_taken(&mut state, share));
                return Ok(outcome.map(|()| ahead));
            }
            if write.size != Some(ahead)
                && let Some(full) = shares.iter().find(|it| !it.is_free())
                && self.is_crowded(&write)
            {
                return Ok(Err(InsufficientCapacity::in_quota(
                    &full.member,
                    full.bytes,
                    Outlook::Uncertain,
                )));
            }
            if let Err(insufficient) = self.reserve_capacity(&shares, &write, &mut state) {
                return Ok(Err(insufficient));
            }
            write.has_taken(&mut state, share);
        }
        Ok(Ok(ahead))
    }

    /// Takes room for the first `bytes` of a write's value if it is unused; for how many there is
    /// room now.
    pub(crate) fn take_unused(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        let write = self.open.get(write).ok_or(Error::NoWrite)?;
        write.touch();
        let mut state = write.state();
        // A write is closed before its room is given back: what is entered now, will be.
        self.open.get(write.id).ok_or(Error::NoWrite)?;
        let incoming = &mut state.incoming;
        if self
            .reservations
            .count_for_quotas(&write, incoming, bytes)?
            .is_err()
        {
            return Ok(0);
        }
        let share = write.share(bytes).max(state.taken);
        let needed = share - state.taken;
        if !self.reservations.reserve_unused(&state.members, needed) {
            return Ok(0);
        }
        write.has_taken(&mut state, share);
        Ok(bytes)
    }

    /// Whether other writes that are not finished have half of the pool. This one evicts nothing then
    /// before all of it is there: clients that stall must not empty the cache.
    fn is_crowded(&self, write: &OpenWrite) -> bool {
        self.open.taken_beside(write) > self.placement.planned_bytes(write.class) / 2
    }

    fn stripe_bytes(&self, code: Code) -> u64 {
        (code.data() * infinicache_erasure::UNIT_MAX) as u64
    }

    /// Finds another member for a chunk whose member failed.
    pub(super) async fn substitute(&self, write: WriteId, index: u8) -> Result<Placed, Error> {
        let write = self.open.get(write).ok_or(Error::NoWrite)?;
        let mut pauses = retry_pauses();
        // Other chunks of the write are placed at the same time, perhaps on the same node.
        for _ in 0..write.code.width() + pauses.len() {
            let substitute = self.place_beside(&write, index).await?;
            stall_point("substitute").await;
            if write.is_on(index, substitute.id) {
                // It may have failed because it goes, and the pool hears of that a moment later.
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
        Err(Error::Unreachable("no other node can be used".into()))
    }

    /// A member on a node that has no other chunk of a write, as far as is known by now.
    async fn place_beside(&self, write: &OpenWrite, index: u8) -> Result<Arc<Member>, Error> {
        let (others, failed) = {
            let state = write.state();
            let own = state.members.get(usize::from(index));
            let replaced = state.replaced.iter().map(|(_, member)| member);
            let failed: Vec<usize> = own.into_iter().chain(replaced).map(|it| it.node).collect();
            (state.nodes_beside(index), failed)
        };
        let parity = write.code.parity();
        let excluded = [&others[..], &failed].concat();
        let placed = match self
            .placement
            .place(write.class, 1, parity, &excluded)
            .await
        {
            Ok(placed) => placed,
            // The node itself may have a new instance, which is as good as any other.
            Err(_) => {
                self.placement
                    .place(write.class, 1, parity, &others)
                    .await?
            }
        };
        placed.into_iter().next().ok_or(Error::NoWrite)
    }

    /// `None` if another chunk of the write has been placed on the node meanwhile.
    fn try_substitute(
        &self,
        write: &OpenWrite,
        index: u8,
        substitute: &Arc<Member>,
    ) -> Result<Result<Option<Placed>, InsufficientCapacity>, Error> {
        let mut state = write.state();
        // A write is closed before its room is given back: what is entered now, will be.
        self.open.get(write.id).ok_or(Error::NoWrite)?;
        let Some(member) = state.members.get(usize::from(index)).cloned() else {
            return Err(Error::Refused(format!("the write has no chunk {index}")));
        };
        if member.id == substitute.id {
            return Err(Error::Unreachable("no other node can be used".into()));
        }
        let is_beside = state.nodes_beside(index).contains(&substitute.node);
        if is_beside && !fail_point("one_chunk_a_node") {
            return Ok(Ok(None));
        }
        let taken = state.taken;
        let share = Share {
            member: substitute.clone(),
            bytes: taken,
            in_all: taken.max(write.share(write.size.unwrap_or(0))),
        };
        if let Err(insufficient) = self.reserve_capacity(&[share], write, &mut state) {
            return Ok(Err(insufficient));
        }
        member.memory.give_back(taken);
        state.substitute(index, substitute.clone());
        Ok(Ok(Some(Placed {
            member: substitute.id,
            route: None,
        })))
    }

    /// Gives a write up and frees what was sent, unless the next run may adopt it.
    pub(super) fn give_up(&self, write: WriteId) {
        let Some(write) = self.open.close(write) else {
            return;
        };
        self.metrics.write_aborted();
        let is_for_successor = self.open.is_handing_over() && !write.state().finishing;
        if !is_for_successor {
            self.release(&write);
        }
    }

    /// Takes room for a write.
    fn reserve_capacity(
        &self,
        shares: &[Share],
        write: &OpenWrite,
        state: &mut OpenWriteState,
    ) -> Result<(), InsufficientCapacity> {
        self.reservations
            .reserve_shares(shares, &write.key, write.blind, |victim| {
                state.evicted_own |= victim.key() == write.key;
            })
    }

    /// What was taken ahead is given back; what the object takes stays.
    pub(super) fn return_unused(&self, write: &OpenWrite, object: &Object) {
        let mut state = write.state();
        let taken = std::mem::take(&mut state.taken);
        for (index, member) in state.members.iter().enumerate() {
            let footprint = object.footprint(index);
            if footprint != taken {
                member.memory.take(footprint);
                member.memory.give_back(taken);
            }
            member.memory.count_chunk(true);
        }
        self.free_replaced(write.id, &state);
    }

    /// Frees all that a write that is given up has sent.
    fn release(&self, write: &OpenWrite) {
        let mut state = write.state();
        self.free_replaced(write.id, &state);
        if state.finishing && !fail_point("given_up_is_removed") {
            let holders = (0u8..).zip(state.members.iter().map(|member| member.id));
            let data = write.code.data();
            self.deletes
                .add_tombstone(&write.key, write.id, data, holders);
        }
        let taken = std::mem::take(&mut state.taken);
        for (index, member) in state.members.iter().enumerate() {
            member.memory.give_back(taken);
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
            // It may have been completed without a word, by a member that was back before it moved.
            if state.finishing && self.deletes.membership.may_be_member(member.id) {
                self.deletes.metadata.tombstones.orphan(chunk, member.id);
            }
            self.reclaimer.push(GcTask::Free(chunk, member.id));
        }
    }

    /// Aborts writes that no client goes on with.
    pub(crate) fn give_up_idle(&self) {
        for write in self.open.idle(clock::now()) {
            debug!(%write, "idle write given up");
            self.give_up(write);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use infinicache_engine::{Condition, WriteOptions};

    use super::*;
    use crate::{
        cache::fixture::OneNode,
        keys::tenant::Prefix,
        metadata::{catalog::ObjectRef, key_changes::Change, key_locks::HeldKeys},
    };

    const MIB: u64 = 1 << 20;

    impl OneNode {
        /// Makes a value of so many bytes that of a key; it takes twice as many on the node.
        async fn stored(&self, key: &[u8], sequence: u64, size: u64) -> Arc<Object> {
            let member = self.pool.awake().await;
            let object = self.object_of(key, sequence, size);
            member.memory.take(object.bytes_on(member.id));
            self.cache.metadata().catalog.insert(object.clone());
            object
        }

        /// The value of the node's key, which is so long, is removed, but still read.
        async fn read_on(&self, size: u64) -> Arc<Object> {
            let read = self.stored(b"key", 1, size).await;
            self.cache.metadata().catalog.remove(&read, Change::Deleted);
            self.cache.deletes().delete_in_background(&read, "deleted");
            read
        }

        /// Opens a write of the node's key.
        async fn open(&self, size: u64, blind: bool) -> WriteId {
            self.open_of(b"key", size, blind).await
        }

        /// The same of another key.
        async fn open_of(&self, key: &'static [u8], size: u64, blind: bool) -> WriteId {
            let (writes, code) = (self.cache.writes().open(), Code::new(1, 0).unwrap());
            let (id, members) = (writes.next_id(), vec![self.pool.awake().await]);
            let key = Bytes::from_static(key);
            let write = OpenWrite::new(id, key, code, Some(size), blind, members);
            writes.insert(Arc::new(write));
            id
        }
    }

    #[tokio::test]
    async fn a_write_waits_until_a_removed_value_is_read_no_more() {
        let node = OneNode::new().await;
        let member = node.pool.awake().await;
        let read = node.read_on(100 * MIB).await;
        let needed = [Share::whole(member.clone(), member.memory.free() + MIB)];
        let other = node.object_of(b"other", 9, 1);
        let mut taking = pin!(
            node.cache
                .writes()
                .reservations
                .reserve_beside(&other, &needed)
        );
        assert!(futures_util::poll!(&mut taking).is_pending());
        drop(read);
        taking.await.unwrap();
    }

    #[tokio::test]
    async fn what_is_not_freed_in_time_is_made_up_for_by_another_value() {
        let node = OneNode::new().await;
        let member = node.pool.awake().await;
        let _read = node.read_on(100 * MIB).await;
        drop(node.stored(b"last", 2, 100 * MIB).await);
        time::pause();
        let (other, free) = (node.object_of(b"other", 9, 1), member.memory.free());
        let take = async |bytes| {
            let needed = [Share::whole(member.clone(), bytes)];
            node.cache
                .writes()
                .reservations
                .reserve_beside(&other, &needed)
                .await
        };
        let too_much = take(free + 300 * MIB).await.unwrap_err();
        assert!(matches!(too_much, Error::OutOfMemory(_)), "{too_much:?}");
        assert!(node.cache.metadata().find(b"last").is_some());
        take(free + MIB).await.unwrap();
        assert!(node.cache.metadata().find(b"last").is_none());
    }

    #[tokio::test]
    async fn a_value_that_only_a_remote_read_holds_makes_room_at_once() {
        let node = OneNode::new().await;
        let member = node.pool.awake().await;
        let object = node.stored(b"key", 1, 100 * MIB).await;
        node.cache
            .metadata()
            .read_leases
            .grant(&ObjectRef(object), clock::now());
        let needed = [Share::whole(member.clone(), member.memory.free() + MIB)];
        let other = node.object_of(b"other", 9, 1);
        let mut taking = pin!(
            node.cache
                .writes()
                .reservations
                .reserve_beside(&other, &needed)
        );
        let taken = futures_util::poll!(&mut taking);
        assert!(matches!(taken, std::task::Poll::Ready(Ok(()))), "{taken:?}");
    }

    #[tokio::test]
    async fn the_old_value_goes_for_a_blind_write_that_does_not_fit_beside_it_and_not_before() {
        let node = OneNode::new().await;
        drop(node.stored(b"key", 1, 300 * MIB).await);
        let write = node.open(600 * MIB, true).await;
        let ensure_capacity = async |bytes| node.cache.writes().ensure_capacity(write, bytes).await;
        ensure_capacity(100 * MIB).await.unwrap();
        assert!(node.cache.metadata().find(b"key").is_some());
        ensure_capacity(600 * MIB).await.unwrap();
        assert!(node.cache.metadata().find(b"key").is_none());

        let terms = WriteOptions {
            condition: Some(Condition::Present),
            ..WriteOptions::default()
        };
        let refused = node
            .cache
            .shared
            .commits
            .commit(write, 600 * MIB, &terms, &HeldKeys::default())
            .await;
        assert!(matches!(refused, Err(Error::OutOfMemory(_))), "{refused:?}");
        assert!(
            node.cache.writes().open().get(write).is_none(),
            "it was given up"
        );
    }

    #[tokio::test]
    async fn the_old_value_stays_for_a_write_that_may_depend_on_it() {
        let node = OneNode::new().await;
        let old = node.stored(b"key", 1, 300 * MIB).await;
        let bytes = old.bytes_on(node.member);
        let write = node.open(600 * MIB, false).await;
        let refused = node.cache.writes().ensure_capacity(write, MIB).await;
        let Err(Error::OutOfMemory(text)) = refused else {
            panic!("{refused:?}");
        };
        assert!(
            text.contains(&format!("{bytes} by the value before")),
            "{text}"
        );
        assert!(node.cache.metadata().find(b"key").is_some());
    }

    #[tokio::test]
    async fn a_blind_write_that_can_never_fit_leaves_the_old_value_alone() {
        let node = OneNode::new().await;
        drop(node.stored(b"key", 1, 300 * MIB).await);
        node.pool.awake().await.memory.take(300 * MIB);
        let write = node.open(800 * MIB, true).await;
        let refused = node.cache.writes().ensure_capacity(write, MIB).await;
        assert!(matches!(refused, Err(Error::OutOfMemory(_))), "{refused:?}");
        assert!(node.cache.metadata().find(b"key").is_some());
    }

    #[tokio::test]
    async fn a_value_stays_while_earlier_ones_of_its_key_are_on_their_way_out() {
        let node = OneNode::new().await;
        let member = node.pool.awake().await;
        node.cache.metadata().catalog.insert(node.object(100));
        let earlier = WriteId {
            epoch: 1,
            sequence: 0,
        };
        let holders = [(0, node.member)];
        node.cache
            .deletes()
            .add_tombstone(b"key", earlier, 1, holders);
        let too_much = member.memory.free() + 1;
        let take = || {
            let share = Share::whole(member.clone(), too_much);
            node.cache
                .writes()
                .reservations
                .reserve_shares(&[share], b"other", false, |_| ())
        };
        assert!(take().is_err_and(|insufficient| insufficient.outlook == Outlook::Uncertain));
        assert!(node.cache.metadata().find(b"key").is_some());
        let [(chunk, member)] = node
            .cache
            .metadata()
            .tombstones
            .of(b"key")
            .unwrap()
            .chunks_left()[..]
        else {
            panic!("one chunk is left");
        };
        node.cache.deletes().chunk_freed(chunk, member);
        assert!(take().is_err());
        assert!(
            node.cache.metadata().find(b"key").is_none(),
            "it was evicted"
        );
    }

    #[tokio::test]
    async fn two_chunks_of_a_write_never_go_to_the_same_node() {
        let node = OneNode::new().await;
        let member = node.pool.awake().await;
        let failed = Arc::new(Member::of(MemberId(member.id.0 + 1)));
        let (writes, code) = (&node.cache.writes().open(), Code::new(1, 1).unwrap());
        let members = vec![member.clone(), failed];
        let write = OpenWrite::new(writes.next_id(), Bytes::new(), code, None, false, members);
        let write = Arc::new(write);
        writes.insert(write.clone());
        // Placed before the other chunk was.
        let beside = node.cache.writes().try_substitute(&write, 1, &member);
        assert!(matches!(beside, Ok(Ok(None))));
        let alone = node.cache.writes().substitute(write.id, 1).await;
        assert!(matches!(alone, Err(Error::Unreachable(_))), "{alone:?}");
    }

    #[tokio::test]
    async fn a_member_that_fails_before_it_is_known_to_have_gone_is_replaced_by_its_successor() {
        let node = OneNode::new().await;
        let member = node.pool.awake().await;
        let (writes, code) = (&node.cache.writes().open(), Code::new(1, 0).unwrap());
        let members = vec![member.clone()];
        let write = OpenWrite::new(writes.next_id(), Bytes::new(), code, None, false, members);
        let id = write.id;
        writes.insert(Arc::new(write));
        let disposal = async { node.pool.end(&member) };
        let (placed, ()) = tokio::join!(node.cache.writes().substitute(id, 0), disposal);
        assert_ne!(placed.unwrap().member, member.id);
    }

    /// Which of these keys have a value; to ask does not count as use.
    fn there(node: &OneNode, keys: &[&'static str]) -> Vec<&'static str> {
        let catalog = &node.cache.metadata().catalog;
        let keys = keys.iter().copied();
        keys.filter(|key| catalog.peek(key.as_bytes()).is_some())
            .collect()
    }

    #[tokio::test]
    async fn only_the_tenant_over_its_quota_loses_what_it_has_not_used_lately() {
        let node = OneNode::new().await;
        let (metadata, writes) = (node.cache.metadata(), node.cache.writes());
        let quota = |bytes| {
            [(Prefix::new(b"acme:").unwrap(), Some(bytes))]
                .into_iter()
                .collect()
        };
        metadata.set_tenants(quota(30 * MIB));
        let all = ["other", "acme:1", "acme:2", "acme:3"];
        for (sequence, key) in (1..).zip(all) {
            drop(node.stored(key.as_bytes(), sequence, 10 * MIB).await);
        }
        assert!(metadata.find(b"acme:1").is_some());

        let same = node.open_of(b"acme:3", 10 * MIB, true).await;
        writes.ensure_capacity(same, 10 * MIB).await.unwrap();
        assert_eq!(
            there(&node, &all),
            all,
            "the value before makes room for it"
        );
        writes.give_up(same);

        let new = node.open_of(b"acme:new", 10 * MIB, true).await;
        writes.ensure_capacity(new, 0).await.unwrap();
        assert_eq!(there(&node, &all), all, "what is announced takes no room");
        writes.ensure_capacity(new, MIB).await.unwrap();
        assert_eq!(there(&node, &all), ["other", "acme:1", "acme:3"]);
        writes.ensure_capacity(new, 10 * MIB).await.unwrap();
        assert_eq!(there(&node, &all), ["other", "acme:1", "acme:3"]);
        assert_eq!(metadata.tenants()[0].tally.evicted, 1);

        let second = node.open_of(b"acme:second", 10 * MIB, true).await;
        writes.ensure_capacity(second, 10 * MIB).await.unwrap();
        assert_eq!(there(&node, &all).len(), 2, "what is being written counts");
        writes.give_up(second);

        metadata.set_tenants(quota(10 * MIB));
        let others = node.open_of(b"other", 10 * MIB, true).await;
        writes.ensure_capacity(others, 10 * MIB).await.unwrap();
        assert_eq!(
            there(&node, &all).len(),
            2,
            "the writes of others do not evict for a smaller quota"
        );
        let too_large = node.open_of(b"acme:large", 11 * MIB, true).await;
        let refused = writes.ensure_capacity(too_large, 0).await.unwrap_err();
        assert!(matches!(refused, Error::OutOfMemory(_)), "{refused:?}");
        assert_eq!(there(&node, &all).len(), 2);
    }

    #[tokio::test]
    async fn a_limit_of_all_values_holds_beside_the_quotas_of_tenants() {
        let node = OneNode::new().await;
        let (metadata, writes) = (node.cache.metadata(), node.cache.writes());
        let quota = [(Prefix::new(b"acme:").unwrap(), Some(30 * MIB))];
        metadata.set_tenants(quota.into_iter().collect());
        let all = ["other", "acme:1", "acme:2"];
        for (sequence, key) in (1..).zip(all) {
            drop(node.stored(key.as_bytes(), sequence, 10 * MIB).await);
        }
        metadata.quotas.limit_all(Some(30 * MIB));
        assert_eq!(metadata.quotas.limit(), Some(30 * MIB));
        let same = node.open_of(b"other", 10 * MIB, true).await;
        writes.ensure_capacity(same, 10 * MIB).await.unwrap();
        assert_eq!(there(&node, &all).len(), 3);
        writes.give_up(same);
        let new = node.open_of(b"acme:new", 10 * MIB, true).await;
        writes.ensure_capacity(new, 10 * MIB).await.unwrap();
        assert_eq!(there(&node, &all).len(), 2);

        let too_large = node.open_of(b"large", 31 * MIB, true).await;
        let refused = writes.ensure_capacity(too_large, 0).await.unwrap_err();
        assert!(matches!(refused, Error::OutOfMemory(_)), "{refused:?}");
        metadata.quotas.limit_all(None);
        writes.ensure_capacity(too_large, 0).await.unwrap();
        assert_eq!(there(&node, &all).len(), 2);
    }

    #[tokio::test]
    async fn a_tenant_whose_values_are_all_read_is_refused_more_than_its_quota() {
        let node = OneNode::new().await;
        let (metadata, writes) = (node.cache.metadata(), node.cache.writes());
        let quota = [(Prefix::new(b"acme:").unwrap(), Some(10 * MIB))];
        metadata.set_tenants(quota.into_iter().collect());
        let read = node.stored(b"acme:read", 1, 10 * MIB).await;
        let write = node.open_of(b"acme:new", MIB, true).await;
        time::pause();
        let refused = writes.ensure_capacity(write, MIB).await.unwrap_err();
        assert!(matches!(refused, Error::OutOfMemory(_)), "{refused:?}");
        drop(read);
        writes.ensure_capacity(write, MIB).await.unwrap();
        assert!(metadata.find(b"acme:read").is_none());
    }
}
