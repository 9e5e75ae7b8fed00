//! Open writes: those that have started, but are neither committed nor aborted.
//!
//! Each reserves space on its members for the part of the value that may have been sent. Its
//! declared size reserves nothing. A write that stays idle is eventually aborted.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Instant,
};

use bytes::Bytes;
use infinicache_engine::write::IDLE_DEADLINE;
use infinicache_erasure::{Code, Geometry};
use infinicache_host::{
    clock,
    hash::{IdDashMap, dash_map},
    random,
};
use infinicache_keys::{
    database::Database,
    role::{ObjectKey, Role},
};
use infinicache_membership::Epoch;
use infinicache_pool::Member;
use infinicache_wire::{
    Attributes, HiddenDatabase, MemberId, NodeClass, Version, WriteId, footprint,
};
use parking_lot::{Mutex, MutexGuard};

use super::{growth::Admission, sizing::LARGE_BYTES};
use crate::{
    loss::MayEvict,
    metadata::{quotas::Incoming, uploads::UnfinishedUpload},
    object::{Content, Extent, Object, labels::label_length},
};

/// The amount of a value to reserve space for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReserveMode {
    /// All of it, because all of it is already available.
    Whole,
    /// The bytes that have arrived.
    Arrived,
    /// Steps of this many bytes ahead, because the client sends them directly to the members.
    Ahead(u64),
    /// All of it, without evicting a recently used only copy. Its writer can go to an origin instead,
    /// but only before it has sent any bytes.
    Sparing,
}

/// The options of a write that rewrites an existing object.
#[derive(Clone, Copy, Debug)]
pub struct Migration {
    /// The class of the nodes that get the new chunks.
    pub class: NodeClass,
    /// What may be evicted there.
    pub may_evict: MayEvict,
    /// True if the object must leave its members, so that those which are about to exit do not count as its parity.
    pub is_forced: bool,
}

/// A part of a multipart upload, whose bytes a write stores as an extent.
#[derive(Clone, Debug)]
pub struct PartWrite {
    /// The stored key of the part.
    pub key: Bytes,
    /// The extent that gets the bytes.
    pub extent: Arc<Extent>,
    /// The upload that the part belongs to.
    pub upload: Arc<UnfinishedUpload>,
}

/// An open write.
#[derive(Debug)]
pub struct OpenWrite {
    pub(crate) id: WriteId,
    pub(crate) key: Bytes,
    pub(crate) role: Role,
    pub(crate) code: Code,
    /// The class of its members.
    pub(crate) class: NodeClass,
    /// Set if the value is already on other nodes, where it counts toward its quotas.
    pub(crate) migration: Option<Migration>,
    /// True if it uses only free space, reserved in a single step.
    pub(crate) is_optional: bool,
    /// True if its commit may arrive before its units do.
    pub(crate) may_overtake_units: bool,
    /// Length of the value, if it is known.
    pub(crate) size: Option<u64>,
    /// True if the commit will not depend on the previous value, which may thus be evicted.
    pub(crate) blind: bool,
    /// How much of the value to reserve space for.
    pub(crate) reserve_mode: ReserveMode,
    /// The part of an upload, if this writes its extent.
    pub(crate) part: Option<PartWrite>,
    /// Bytes reserved on all members together, readable without the state lock.
    reserved_total: AtomicU64,
    /// The length of its labels in bytes, readable without the state lock.
    label_length: AtomicUsize,
    state: Mutex<OpenWriteState>,
}

#[derive(Debug)]
pub(crate) struct OpenWriteState {
    /// The member for each chunk index.
    pub(crate) members: Vec<Arc<Member>>,
    /// Members that failed, which may hold parts of a chunk.
    pub(crate) replaced: Vec<(u8, Arc<Member>)>,
    /// Bytes reserved on each of `members`.
    pub(crate) reserved: u64,
    /// The bytes that count toward each quota.
    pub(crate) incoming: Vec<Incoming>,
    /// True if the key's previous value was evicted to make space for this one.
    pub(crate) evicted_previous_value: bool,
    /// True once members were asked to complete their chunks, so the write may be recoverable.
    pub(crate) finishing: bool,
    /// True if this rewrites the key's current value instead of storing a new one.
    pub(crate) keeps_version: bool,
    /// The version of the new object, if its commit does not assign one.
    pub(crate) version: Option<Version>,
    /// The extent that this writes, if that is all of a value.
    pub(crate) extent: Option<Arc<Extent>>,
    /// What the new object stands for, if it is a head or an extent.
    pub(crate) content: Option<Content>,
    /// The objects that end when this write takes effect: an upload and its parts.
    pub(crate) consumed: Vec<Arc<Object>>,
    /// The attributes of the value. See [`OpenWrite::set_attributes`].
    pub(crate) attributes: Option<Attributes>,
    /// The time when it first had to wait for the pool to grow.
    pub(crate) waiting_since: Option<Instant>,
    /// Counts it among the large values in flight.
    pub(crate) admission: Option<Admission>,
    touched: Instant,
}

impl OpenWriteState {
    /// Returns the nodes of all chunks except `index`.
    pub(crate) fn nodes_except(&self, index: u8) -> Vec<usize> {
        let others = (0u8..).zip(&self.members);
        let others = others.filter(|(other, _)| *other != index);
        others.map(|(_, member)| member.node).collect()
    }

    /// Assigns chunk `index` to `substitute`, and records that the old member's copy must be freed.
    /// If `substitute` held this chunk earlier, its copy is no longer freed.
    pub(crate) fn substitute(&mut self, index: u8, substitute: Arc<Member>) {
        let id = substitute.id;
        let replaced = std::mem::replace(&mut self.members[usize::from(index)], substitute);
        self.replaced.retain(|it| (it.0, it.1.id) != (index, id));
        self.replaced.push((index, replaced));
    }
}

impl OpenWrite {
    pub(crate) fn new(
        id: WriteId,
        key: Bytes,
        role: Role,
        code: Code,
        size: Option<u64>,
        members: Vec<Arc<Member>>,
    ) -> Self {
        let class = members.first().map(|it| it.class).unwrap_or_default();
        let state = OpenWriteState {
            members,
            replaced: Vec::new(),
            reserved: 0,
            incoming: Vec::new(),
            evicted_previous_value: false,
            finishing: false,
            keeps_version: false,
            version: None,
            extent: None,
            content: None,
            consumed: Vec::new(),
            attributes: None,
            waiting_since: None,
            admission: None,
            touched: clock::now(),
        };
        Self {
            id,
            label_length: label_length(&key, None).into(),
            key,
            role,
            code,
            class,
            migration: None,
            is_optional: false,
            may_overtake_units: false,
            size,
            blind: false,
            reserve_mode: ReserveMode::Arrived,
            part: None,
            reserved_total: AtomicU64::new(0),
            state: Mutex::new(state),
        }
    }

    /// Records its place among the large values in flight, and since when it has waited for that.
    pub(crate) fn set_admission(&self, admitted: Option<(Admission, Option<Instant>)>) {
        if let Some((admission, waiting_since)) = admitted {
            let mut state = self.state();
            state.admission = Some(admission);
            state.waiting_since = waiting_since;
        }
    }

    /// Returns the stored key with its role.
    pub fn object_key(&self) -> ObjectKey<'_> {
        ObjectKey {
            bytes: &self.key,
            role: self.role,
        }
    }

    /// Returns the part of an upload whose extent this writes.
    pub fn part(&self) -> Option<&PartWrite> {
        self.part.as_ref()
    }

    /// Returns the extent that [`Self::set_extent`] has recorded.
    pub fn extent(&self) -> Option<Arc<Extent>> {
        self.state().extent.clone()
    }

    /// Records that this writes all of a value as `extent`, which then exists until the write ends.
    pub fn set_extent(&self, extent: Arc<Extent>) {
        self.state().extent = Some(extent);
    }

    /// Returns the attributes that an earlier attempt to commit has set.
    pub fn attributes(&self) -> Option<Attributes> {
        self.state().attributes.clone()
    }

    /// Makes the commit end the `consumed` objects, and give the new one `version` if that is set.
    pub fn prepare_commit(&self, version: Option<Version>, consumed: Vec<Arc<Object>>) {
        let mut state = self.state();
        state.version = version;
        state.consumed = consumed;
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, OpenWriteState> {
        self.state.lock()
    }

    /// Records that `share` bytes are now reserved on each member.
    pub(crate) fn set_reserved(&self, state: &mut OpenWriteState, share: u64) {
        state.reserved = share;
        self.reserved_total
            .store(share * state.members.len() as u64, Relaxed);
    }

    /// Sets the value's attributes, which later reservations include.
    pub(crate) fn set_attributes(
        &self,
        state: &mut OpenWriteState,
        attributes: Option<Attributes>,
    ) {
        state.attributes = attributes;
        self.update_label_length(state);
    }

    /// Sets what the new object stands for, which later reservations include.
    pub(crate) fn set_content(&self, state: &mut OpenWriteState, content: Option<Content>) {
        state.content = content;
        self.update_label_length(state);
    }

    fn update_label_length(&self, state: &OpenWriteState) {
        let content = state.content.as_ref().map_or(0, Content::label_length);
        let length = label_length(&self.key, state.attributes.as_ref()) + content;
        self.label_length.store(length, Relaxed);
    }

    /// Returns the upload of which this writes a part.
    pub(crate) fn upload(&self, state: &OpenWriteState) -> Option<Arc<UnfinishedUpload>> {
        match (&self.part, &state.content) {
            (Some(part), _) => Some(part.upload.clone()),
            (None, Some(Content::Listed(list))) => list.upload().cloned(),
            _ => None,
        }
    }

    /// Resets the idle timer.
    pub fn touch(&self) {
        self.state().touched = clock::now();
        self.part.iter().for_each(|it| it.upload.touch());
    }

    /// Returns whether chunk `index` is assigned to `member`.
    pub(crate) fn is_on(&self, index: u8, member: MemberId) -> bool {
        self.state()
            .members
            .get(usize::from(index))
            .is_some_and(|taker| taker.id == member)
    }

    /// Returns the bytes on `member` that must remain free or evictable after this write.
    pub(crate) fn headroom(&self, member: &Member) -> u64 {
        // Large saves leave room for small ones. Both leave some for journals, which have
        // no other place and would evict what the save has spared.
        match self.reserve_mode {
            ReserveMode::Sparing if self.size > Some(LARGE_BYTES) => member.memory.planned() / 32,
            ReserveMode::Sparing => member.memory.planned() / 64,
            _ => 0,
        }
    }

    /// Returns the bytes of the value to reserve space for when the write is opened.
    pub(crate) fn initial_bytes(&self) -> u64 {
        let size = self.size.unwrap_or(u64::MAX);
        match self.reserve_mode {
            ReserveMode::Whole | ReserveMode::Sparing => size,
            ReserveMode::Arrived => 0,
            ReserveMode::Ahead(step) => size.min(step),
        }
    }

    /// Returns the bytes of the value to reserve space for when the first `bytes` are needed.
    pub(crate) fn ahead(&self, bytes: u64) -> u64 {
        let ReserveMode::Ahead(step) = self.reserve_mode else {
            return bytes;
        };
        let ahead = bytes.div_ceil(step).saturating_mul(step);
        self.size.map_or(ahead, |size| ahead.min(size)).max(bytes)
    }

    /// Returns the space that the first `bytes` of the value use on each member.
    pub(crate) fn share(&self, bytes: u64) -> u64 {
        // If the size is unknown, the last stripe counts as full.
        let geometry = match self.size {
            Some(size) => Geometry::new(size, self.code),
            None => Geometry::unbounded(self.code),
        };
        let (unit, label) = (geometry.unit() as u64, self.label_length.load(Relaxed));
        if bytes == 0 {
            return footprint(0, 0, label);
        }
        let stripes = bytes
            .min(geometry.size())
            .div_ceil(geometry.stripe().max(1) as u64);
        if stripes >= u64::from(geometry.stripes()) {
            return footprint(geometry.chunk_len(0), unit, label);
        }
        footprint(stripes * unit, unit, label)
    }
}

/// All open writes.
#[derive(Debug)]
pub(crate) struct OpenWrites {
    epoch: Epoch,
    last: AtomicU64,
    open: IdDashMap<WriteId, Arc<OpenWrite>>,
    is_handing_over: AtomicBool,
}

impl OpenWrites {
    pub(crate) fn new(epoch: Epoch) -> Self {
        Self {
            epoch,
            last: AtomicU64::new(0),
            open: dash_map(),
            is_handing_over: AtomicBool::new(false),
        }
    }

    /// Records that this leader is about to close its connections. Fronts keep their writes.
    pub(crate) fn hand_over(&self) {
        self.is_handing_over.store(true, Relaxed);
    }

    pub(crate) fn is_handing_over(&self) -> bool {
        self.is_handing_over.load(Relaxed)
    }

    /// Returns a new, unique write ID.
    pub(crate) fn next_id(&self) -> WriteId {
        WriteId {
            epoch: self.epoch.get(),
            sequence: self.last.fetch_add(1, Relaxed) + 1,
        }
    }

    /// Returns a new ID for a write of the stored key `key`. The relay reads any chunk for a client
    /// that knows its ID, so those of the mirrors, which may be private, cannot be guessed.
    pub(crate) fn next_id_for(&self, key: &[u8]) -> WriteId {
        let mut id = self.next_id();
        if Database::of(key) == Database::hidden(HiddenDatabase::Mirrors) {
            id.sequence = 1 << 63 | random::u64().expect("the system provides random numbers");
        }
        id
    }

    pub(crate) fn insert(&self, write: Arc<OpenWrite>) {
        self.open.insert(write.id, write);
    }

    /// Assigns `key` to a write whose key was only known after its value was sent. The caller must
    /// reserve again, because the new key may need more space.
    pub(crate) fn assign(&self, id: WriteId, key: Bytes, role: Role) -> Option<Arc<OpenWrite>> {
        let before = self.close(id)?;
        let (code, size) = (before.code, before.size);
        let mut state = before.state();
        let mut write = OpenWrite::new(id, key, role, code, size, state.members.clone());
        write.blind = before.blind;
        {
            let mut assigned = write.state();
            assigned.replaced = std::mem::take(&mut state.replaced);
            write.set_reserved(&mut assigned, std::mem::take(&mut state.reserved));
        }
        let write = Arc::new(write);
        self.insert(write.clone());
        Some(write)
    }

    pub(crate) fn get(&self, id: WriteId) -> Option<Arc<OpenWrite>> {
        self.open.get(&id).map(|write| write.value().clone())
    }

    /// Removes a write from the table. The caller that receives it must install or release it.
    pub(crate) fn close(&self, id: WriteId) -> Option<Arc<OpenWrite>> {
        self.open.remove(&id).map(|(_, write)| write)
    }

    /// Returns the writes that have been idle for [`IDLE_DEADLINE`].
    pub(crate) fn idle(&self, now: Instant) -> Vec<WriteId> {
        let is_idle = |write: &OpenWrite| now >= write.state().touched + IDLE_DEADLINE;
        self.open
            .iter()
            .filter(|write| is_idle(write))
            .map(|write| write.id)
            .collect()
    }

    /// Returns the bytes that the other writes of the same class have reserved.
    pub(crate) fn reserved_by_others(&self, write: &OpenWrite) -> u64 {
        let others = self
            .open
            .iter()
            .filter(|it| it.id != write.id && it.class == write.class);
        others.map(|write| write.reserved_total.load(Relaxed)).sum()
    }

    /// Returns the space that the writes of `class` will use, including parity, or `None` if none
    /// has declared its size.
    pub(crate) fn declared_bytes(&self, class: NodeClass) -> Option<u64> {
        let writes = self.open.iter().filter(|it| it.class == class);
        let bytes =
            writes.filter_map(|it| Some(it.share(it.size?).saturating_mul(it.code.width() as u64)));
        bytes.reduce(u64::saturating_add)
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_mirrors_do_not_get_consecutive_write_ids() {
        let writes = OpenWrites::new(Epoch::new(1, 0));
        let record = infinicache_wire::pages::Record::supplied(Version::default(), 5, 5, 1);
        for (database, is_counted) in [(Database::default(), true), (Database::MIRRORS, false)] {
            let page = infinicache_keys::page_key::encode(&database.encode(b"key"), &record, 5, 0);
            let next = || writes.next_id_for(&page);
            assert_eq!(next().sequence.abs_diff(next().sequence) == 1, is_counted);
        }
    }

    #[test]
    fn reassigned_chunk_is_not_freed() {
        let [a, b] = [1, 2].map(|id| Arc::new(Member::of(MemberId(id))));
        let id = WriteId {
            epoch: 1,
            sequence: 1,
        };
        let code = Code::new(1, 0).unwrap();
        let write = OpenWrite::new(id, Bytes::new(), Role::Value, code, None, vec![a.clone()]);
        let mut state = write.state();
        let replaced = |state: &OpenWriteState| -> Vec<(u8, MemberId)> {
            let replaced = state.replaced.iter();
            replaced.map(|(index, it)| (*index, it.id)).collect()
        };
        state.substitute(0, b.clone());
        assert_eq!(replaced(&state), [(0, a.id)]);
        state.substitute(0, a.clone());
        assert_eq!(state.members[0].id, a.id);
        assert_eq!(replaced(&state), [(0, b.id)]);
    }
}
