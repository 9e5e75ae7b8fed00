//! The metadata of one committed value.
//!
//! An object leaves the catalog when it is replaced, deleted, expired, evicted or lost. Readers
//! keep it alive by holding a reference. Its chunks are freed on the nodes when the last reference
//! is dropped.

use std::{
    borrow::Borrow,
    fmt,
    hash::{Hash, Hasher},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use infinicache_engine::Holders;
use infinicache_erasure::{Code, Geometry};
use infinicache_membership::{label, recovered_state::RecoveredObject};
use infinicache_tiers::Backup;
use infinicache_wire::{Attributes, ChunkId, MemberId, Version, WriteId};
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};

use super::{
    expiration::Expiration,
    label_attributes::{label_length, stored_attributes},
    reference_bit::ReferenceBit,
    residence::Residence,
};
use crate::{
    keys::backlog_key::{self, EntryKey},
    keys::{database::Database, page_key},
    metadata::{extent_list::ExtentList, extents::Extent, origin_record::OriginRecord},
};

/// Marks a missing chunk in a list of holders. Smaller than using `Option<MemberId>`.
const NO_MEMBER: MemberId = MemberId(u32::MAX);

/// Frees the chunks that objects no longer need, and accounts for their memory.
pub(crate) trait ChunkReclaimer: Send + Sync {
    /// Records that a retired object uses `bytes` on `member`, which are freed after its last read.
    fn retired(&self, member: MemberId, bytes: u64);

    /// Reverts [`Self::retired`] for a chunk that was lost or moved.
    fn unretired(&self, member: MemberId, bytes: u64);

    /// Frees `chunk`, which uses `bytes` on `member`, after the last read of a retired object.
    fn free(&self, chunk: ChunkId, member: MemberId, bytes: u64);

    /// Records that `member` has freed a retired object's chunk of `bytes`.
    fn freed(&self, member: MemberId, bytes: u64);

    /// Frees `chunk` on `member` although its object still exists.
    fn abandon(&self, chunk: ChunkId, member: MemberId, bytes: u64);

    /// Queues a degraded object for repair.
    fn repair(&self, object: Arc<Object>);
}

/// The role of an object that is not a plain value.
#[derive(Clone, Debug)]
pub(crate) enum Content {
    /// It is the empty head of a value whose bytes are in these extents.
    Listed(ExtentList),
    /// It is the empty head of an origin's object, whose bytes are in pages or written extents.
    Paged(Arc<OriginRecord>),
    /// It is an extent of listed values.
    Extent(Weak<Extent>),
}

impl Content {
    /// Returns the number of bytes that it adds to a label.
    pub(crate) fn label_length(&self) -> usize {
        match self {
            Self::Listed(list) => list.label_length(),
            Self::Paged(origin) => origin.list().map_or(0, |list| label::list_length(list)),
            Self::Extent(_) => 0,
        }
    }
}

/// Where the bytes of a value are.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Layout<'a> {
    /// In the object's own chunks.
    Whole,
    /// In the backing store.
    Parked,
    /// In extents on the nodes.
    Listed(&'a ExtentList),
    /// In pages, each of which is on the nodes, in the backing store or at its source.
    Paged(&'a Arc<OriginRecord>),
}

/// A committed value.
///
/// The fields that every read needs come first, in this order, so that they fit in two cache lines.
#[repr(C)]
pub(crate) struct Object {
    key: Box<[u8]>,
    expiration: Expiration,
    geometry: Geometry,
    write: WriteId,
    reference_bit: ReferenceBit,
    /// The object's slot in the ring.
    pub(super) slot: AtomicU32,
    version: Version,
    holders: Mutex<Box<[MemberId]>>,
    pub(crate) residence: Residence,
    content: Option<Box<Content>>,
    attributes: Option<Attributes>,
    dead: AtomicBool,
    /// True for an extent that an origin's object has taken over. See [`Self::classify`].
    is_adopted: AtomicBool,
    reclaimer: Arc<dyn ChunkReclaimer>,
}

impl Object {
    pub(crate) fn new(
        key: Box<[u8]>,
        write: WriteId,
        version: Version,
        geometry: Geometry,
        holders: Box<[MemberId]>,
        expiration: Expiration,
        reclaimer: Arc<dyn ChunkReclaimer>,
    ) -> Arc<Self> {
        Arc::new(Self {
            key,
            write,
            version,
            geometry,
            holders: Mutex::new(holders),
            expiration,
            reference_bit: ReferenceBit::new(),
            residence: Residence::default(),
            content: None,
            attributes: None,
            dead: AtomicBool::new(false),
            is_adopted: AtomicBool::new(false),
            slot: AtomicU32::new(u32::MAX),
            reclaimer,
        })
    }

    /// Creates an object that recovery found on the members.
    pub(crate) fn from_recovered(
        recovered: RecoveredObject<MemberId>,
        reclaimer: Arc<dyn ChunkReclaimer>,
    ) -> Arc<Self> {
        let holders = recovered.holders.iter();
        let object = Self::new(
            recovered.key,
            recovered.write,
            recovered.version,
            recovered.geometry,
            holders.map(|holder| holder.unwrap_or(NO_MEMBER)).collect(),
            Expiration::new(recovered.expires_at, recovered.expiry_sequence),
            reclaimer,
        );
        object.reference_bit.rank_by_write(object.version);
        object.with_attributes(recovered.attributes)
    }

    /// Creates an object whose data is outside the pool. Without a backup, it is empty.
    pub(crate) fn parked(
        key: &[u8],
        write: WriteId,
        version: Version,
        backup: Option<Arc<Backup>>,
        expiration: Expiration,
        reclaimer: Arc<dyn ChunkReclaimer>,
    ) -> Arc<Self> {
        let size = backup.as_ref().map_or(0, |it| it.size());
        let geometry = Geometry::new(size, Code::new(1, 0).expect("1+0 is a valid code"));
        let mut object = Self::new(
            key.into(),
            write,
            version,
            geometry,
            [NO_MEMBER].into(),
            expiration,
            reclaimer,
        );
        Arc::get_mut(&mut object)
            .expect("a new object is not shared")
            .residence = Residence::parked(backup);
        object
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the stored key under which clients find it, which differs for an unflushed write.
    pub(crate) fn value_key(&self) -> &[u8] {
        backlog_key::entry_owner(&self.key).unwrap_or(&self.key)
    }

    /// Returns whether this is an entry or the cursor of a backlog.
    pub(crate) fn is_in_backlog(&self) -> bool {
        backlog_key::backlog_of(&self.key).is_some()
    }

    /// Notices that an origin's object has taken over this extent. That changes its bytes in the
    /// tallies, so the ring calls it only while it does not count the object.
    pub(super) fn classify(&self) {
        if self
            .as_extent()
            .is_some_and(|extent| !extent.owners().is_empty())
        {
            self.is_adopted.store(true, Relaxed);
        }
    }

    /// Returns whether this is a page or a written extent of an origin's object.
    pub(crate) fn has_origin_bytes(&self) -> bool {
        self.is_page() || self.is_adopted.load(Relaxed)
    }

    /// Returns whether this is an extent of an unfinished write through, or was one.
    pub(super) fn is_staged(&self) -> bool {
        self.as_extent().is_some_and(|extent| extent.is_staged())
    }

    /// Returns the object's current or last slot in the catalog.
    pub(crate) fn slot(&self) -> usize {
        self.slot.load(Relaxed) as usize
    }

    pub(crate) fn version(&self) -> Version {
        self.version
    }

    /// Returns the version that clients see. A revalidation gives an origin's object a new head,
    /// but does not change this.
    pub(crate) fn value_version(&self) -> Version {
        self.origin_record().map_or(self.version, |it| it.record.id)
    }

    /// Returns the length of the value.
    pub(crate) fn size(&self) -> u64 {
        match self.head_content() {
            Some(Content::Listed(list)) => list.size(),
            Some(Content::Paged(origin)) => origin.record.size,
            _ => self.stored_size(),
        }
    }

    /// Returns the bytes that count toward quotas. Extents count through each value that lists them.
    /// Those of an origin's object count by themselves, like its pages, because
    /// they come and go one by one.
    pub(crate) fn quota_bytes(&self) -> u64 {
        match self.origin_record() {
            None if self.counts_for_quotas() => self.size(),
            _ => 0,
        }
    }

    /// Returns the bytes in the object's own chunks, without parity. This is 0 for a head.
    pub(crate) fn stored_size(&self) -> u64 {
        self.geometry.size()
    }

    /// Gives a new object its content.
    pub(crate) fn with_content(mut self: Arc<Self>, content: Option<Content>) -> Arc<Self> {
        Arc::get_mut(&mut self)
            .expect("a new object is not shared")
            .content = content.map(Box::new);
        self
    }

    /// Makes a head the one whose use counts for its extents. It must be complete by then.
    pub(crate) fn claim_extents(self: &Arc<Self>) {
        if let Some(list) = self.extents() {
            list.set_head(Arc::<Self>::downgrade(self));
        }
    }

    /// Gives a new object its attributes.
    pub(crate) fn with_attributes(
        mut self: Arc<Self>,
        attributes: Option<Attributes>,
    ) -> Arc<Self> {
        if let Some(attributes) = attributes.and_then(Attributes::non_empty) {
            Arc::get_mut(&mut self)
                .expect("a new object is not shared")
                .attributes = Some(attributes);
        }
        self
    }

    /// Returns the attributes, unless there are none.
    pub(crate) fn attributes(&self) -> Option<&Attributes> {
        self.attributes.as_ref()
    }

    /// Returns the attributes for its labels and the log.
    pub(crate) fn stored_attributes(&self) -> Option<&Attributes> {
        stored_attributes(&self.key, self.attributes())
    }

    /// Returns the length of its labels in bytes.
    pub(crate) fn label_length(&self) -> usize {
        label_length(&self.key, self.attributes()) + self.content().map_or(0, Content::label_length)
    }

    pub(crate) fn content(&self) -> Option<&Content> {
        self.content.as_deref()
    }

    fn head_content(&self) -> Option<&Content> {
        // Checking the size first keeps ordinary reads within the first two cache lines.
        (self.stored_size() == 0).then(|| self.content())?
    }

    /// Returns where the bytes of the value are.
    pub(crate) fn layout(&self) -> Layout<'_> {
        match self.head_content() {
            Some(Content::Listed(list)) => Layout::Listed(list),
            Some(Content::Paged(record)) => Layout::Paged(record),
            _ if self.residence.is_parked() => Layout::Parked,
            _ => Layout::Whole,
        }
    }

    /// Returns whether this is an empty object whose value is in extents or pages.
    pub(crate) fn is_head(&self) -> bool {
        matches!(
            self.head_content(),
            Some(Content::Listed(_) | Content::Paged(_))
        )
    }

    /// Returns the list if this is the head of a listed value.
    pub(crate) fn extents(&self) -> Option<&ExtentList> {
        match self.head_content()? {
            Content::Listed(list) => Some(list),
            _ => None,
        }
    }

    /// Returns the record if this is the head of an origin's object.
    pub(crate) fn origin_record(&self) -> Option<&Arc<OriginRecord>> {
        match self.head_content()? {
            Content::Paged(record) => Some(record),
            _ => None,
        }
    }

    /// Returns the extent that this object stores, unless no value needs it.
    pub(crate) fn as_extent(&self) -> Option<Arc<Extent>> {
        match self.content()? {
            Content::Extent(extent) => extent.upgrade(),
            _ => None,
        }
    }

    /// Returns whether the bytes can be fetched again, from a source or from the backing store.
    pub(crate) fn has_other_copy(&self) -> bool {
        self.has_origin_bytes() && self.as_extent().is_none_or(|extent| !extent.is_listed())
            || self.origin_record().is_some()
            || self.residence.is_backed_up()
    }

    /// Returns its place in the eviction order. An extent is used whenever one of its values is.
    pub(super) fn last_use(&self) -> u64 {
        if self.has_origin_bytes() || self.is_staged() {
            return self.reference_bit.stamp();
        }
        let heads = self.as_extent().map(|it| it.heads::<Self>());
        for head in heads.iter().flatten().flatten() {
            self.reference_bit.raise(&head.reference_bit);
        }
        self.reference_bit.stamp()
    }

    /// Returns whether this is a page of an origin's object.
    pub(crate) fn is_page(&self) -> bool {
        page_key::is_page(&self.key)
    }

    /// Returns whether this is a value or has bytes of an origin, which quotas count and evict.
    pub(crate) fn counts_for_quotas(&self) -> bool {
        !self.is_internal() && !Database::is_segment(&self.key) || self.has_origin_bytes()
    }

    /// Returns whether its key is an [internal](crate::keys::internal_key) one.
    pub(crate) fn is_internal(&self) -> bool {
        Database::is_internal(&self.key)
    }

    /// Returns the bytes of node memory that a chunk uses.
    pub(crate) fn footprint(&self, index: usize) -> u64 {
        let (bytes, unit) = (self.geometry.chunk_len(index), self.geometry.unit());
        infinicache_wire::footprint(bytes, unit as u64, self.label_length())
    }

    /// Returns the layout of the object's chunks.
    pub(crate) fn geometry(&self) -> Geometry {
        self.geometry
    }

    /// Returns the erasure code.
    pub(crate) fn code(&self) -> Code {
        self.geometry.code()
    }

    pub(crate) fn write(&self) -> WriteId {
        self.write
    }

    pub(crate) fn chunk(&self, index: usize) -> ChunkId {
        ChunkId {
            write: self.write,
            index: index as u8,
        }
    }

    /// Returns the object's expiry time.
    pub(crate) fn expiration(&self) -> &Expiration {
        &self.expiration
    }

    /// Returns the end of its time to live in Unix milliseconds. The head of a
    /// [written](crate::metadata::written) object stays beyond that.
    pub(crate) fn valid_until(&self) -> Option<u64> {
        let of_record = || self.origin_record()?.state().expires_at;
        self.expiration.at_ms().or_else(of_record)
    }

    /// Returns the record of the object's last use.
    pub(crate) fn reference_bit(&self) -> &ReferenceBit {
        &self.reference_bit
    }

    /// Marks the object as deleted. Its chunks are freed when the last reference is dropped.
    pub(crate) fn retire(&self) {
        let holders = self.holders();
        if self.dead.swap(true, Relaxed) {
            return;
        }
        for (index, &member) in holders.iter().enumerate() {
            if member != NO_MEMBER {
                self.reclaimer.retired(member, self.footprint(index));
            }
        }
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.dead.load(Relaxed)
    }

    /// Returns the holder of each chunk by index, or `None` for a missing chunk.
    pub(crate) fn members(&self) -> Vec<Option<MemberId>> {
        self.holders()
            .iter()
            .map(|&member| Some(member).filter(|&m| m != NO_MEMBER))
            .collect()
    }

    /// Returns the index and holder of each chunk that is not missing.
    pub(crate) fn held_by(&self) -> Vec<(u8, MemberId)> {
        let mut held = Vec::with_capacity(self.code().width());
        self.each_holder(|index, member| held.push((index as u8, member)));
        held
    }

    /// Calls `act` with the index and holder of each chunk that is not missing.
    pub(crate) fn each_holder(&self, mut act: impl FnMut(usize, MemberId)) {
        for (index, &member) in self.holders().iter().enumerate() {
            if member != NO_MEMBER {
                act(index, member);
            }
        }
    }

    /// Returns the bytes that the object's chunks use on `member`.
    pub(crate) fn bytes_on(&self, member: MemberId) -> u64 {
        let mut bytes = 0;
        self.each_holder(|index, holder| {
            if holder == member {
                bytes += self.footprint(index);
            }
        });
        bytes
    }

    /// Returns whether `member` holds one of the chunks.
    pub(crate) fn is_held_by(&self, member: MemberId) -> bool {
        self.holders().contains(&member)
    }

    /// Returns the number of remaining chunks. With fewer than k, the value is lost.
    pub(crate) fn chunks_left(&self) -> usize {
        self.holders()
            .iter()
            .filter(|&&member| member != NO_MEMBER)
            .count()
    }

    /// Returns whether any chunk is missing.
    pub(crate) fn is_degraded(&self) -> bool {
        self.chunks_left() < self.code().width()
    }

    /// Marks the chunks on `member` as missing, and returns whether there were any.
    pub(crate) fn lose(&self, member: MemberId) -> bool {
        let mut holders = self.holders();
        let mut lost = false;
        for (index, holder) in holders.iter_mut().enumerate() {
            if *holder != member {
                continue;
            }
            *holder = NO_MEMBER;
            lost = true;
            if self.is_dead() {
                self.reclaimer.unretired(member, self.footprint(index));
            }
        }
        lost
    }

    /// Sets the holder of a chunk and returns the previous one.
    pub(crate) fn move_to(&self, index: usize, member: MemberId) -> Option<MemberId> {
        let mut holders = self.holders();
        let previous = std::mem::replace(&mut holders[index], member);
        let previous = Some(previous).filter(|&member| member != NO_MEMBER);
        if self.is_dead() {
            let bytes = self.footprint(index);
            self.reclaimer.retired(member, bytes);
            if let Some(previous) = previous {
                self.reclaimer.unretired(previous, bytes);
            }
        }
        previous
    }

    /// Records that `member` has freed a chunk of this retired object, so that dropping the object
    /// does not free it again.
    pub(crate) fn mark_freed(&self, index: usize, member: MemberId) {
        {
            let mut holders = self.holders();
            // The chunk may have moved since, and the new copy is not freed. Or the object is
            // parked.
            if holders.get(index) != Some(&member) {
                return;
            }
            holders[index] = NO_MEMBER;
        }
        self.reclaimer.freed(member, self.footprint(index));
    }

    fn holders(&self) -> MutexGuard<'_, Box<[MemberId]>> {
        self.holders.lock()
    }
}

/// Returns the label kind for an object with this key and this content.
pub(crate) fn label_kind(key: &[u8], content: Option<&Content>) -> label::Kind {
    match content {
        Some(Content::Listed(list)) => list.label_kind(),
        Some(Content::Paged(origin)) => match origin.list() {
            Some(list) => label::Kind::Listed(list.clone()),
            None => label::Kind::Paged(origin.record.id.counter),
        },
        _ if Database::is_internal(key) => label::Kind::Internal,
        _ => label::Kind::Value,
    }
}

/// Marks the `label` of an object that an earlier release must not adopt.
pub(crate) fn guard_label(label: Bytes, key: &[u8], content: Option<&Content>) -> Bytes {
    match EntryKey::decode(key) {
        Some(entry) if !entry.is_through => label::mark(label, label::OlderRelease::Refuses),
        None if !matches!(content, Some(Content::Paged(origin)) if origin.written.is_some()) => {
            label
        }
        _ => label::mark(label, label::OlderRelease::Frees),
    }
}

/// A reference to an object. It keeps the value readable and follows its chunks as they move.
#[derive(Clone, Debug)]
pub struct ObjectRef(pub(crate) Arc<Object>);

impl ObjectRef {
    /// Returns the length of the value in bytes.
    pub fn size(&self) -> u64 {
        self.0.size()
    }
}

impl Holders for ObjectRef {
    fn write(&self) -> WriteId {
        self.0.write
    }

    fn geometry(&self) -> Geometry {
        self.0.geometry
    }

    fn level(&self) -> u8 {
        self.0.residence.level()
    }

    fn holder(&self, index: usize) -> Option<MemberId> {
        Some(self.0.holders()[index]).filter(|&member| member != NO_MEMBER)
    }

    fn is_removed(&self) -> bool {
        self.0.is_dead()
    }

    fn give_up(&self, index: usize, member: MemberId) {
        let object = &self.0;
        if object.is_dead() {
            return;
        }
        {
            let mut holders = object.holders();
            if holders[index] != member {
                return;
            }
            holders[index] = NO_MEMBER;
        }
        let bytes = object.footprint(index);
        object.reclaimer.abandon(object.chunk(index), member, bytes);
        object.reclaimer.repair(object.clone());
    }
}

impl Drop for Object {
    fn drop(&mut self) {
        if !self.is_dead() {
            return;
        }
        self.each_holder(|index, member| {
            let bytes = self.footprint(index);
            self.reclaimer.free(self.chunk(index), member, bytes);
        });
    }
}

/// Shows a prefix of the key's SHA-256 hash instead of the key, which may be a secret.
impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digest = Sha256::digest(Database::key(&self.key));
        let hash = digest.first_chunk().map_or(0, |it| u64::from_be_bytes(*it));
        f.debug_struct("Object")
            .field("key_hash", &format_args!("{hash:016x}"))
            .field("write", &format_args!("{}", self.write))
            .field("size", &self.size())
            .finish_non_exhaustive()
    }
}

/// A wrapper that hashes and compares objects by key.
#[derive(Debug)]
pub(super) struct ByKey(pub(super) Arc<Object>);

impl Borrow<[u8]> for ByKey {
    fn borrow(&self) -> &[u8] {
        self.0.key()
    }
}

impl Hash for ByKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.key().hash(state);
    }
}

impl PartialEq for ByKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.key() == other.0.key()
    }
}

impl Eq for ByKey {}
