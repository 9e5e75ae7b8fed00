//! One object: what is known of a committed value.
//!
//! An object is taken out of the catalog when it is replaced, deleted, expired,
//! evicted or lost. A read keeps it alive by holding it; the
//! chunks are freed on the nodes when the last holder lets go.

use std::{
    borrow::Borrow,
    fmt,
    hash::{Hash, Hasher},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
};

use infinicache_engine::Holders;
use infinicache_erasure::{Code, Geometry};
use infinicache_membership::{label, recovered_state::RecoveredObject};
use infinicache_tiers::ExternalCopy;
use infinicache_wire::{ChunkId, MemberId, Version, WriteId};
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};

use super::{expiration::Expiration, reference_bit::ReferenceBit, residence::Residence};
use crate::{keys::database::Database, metadata::parts::Parts};

/// Stands for no member in a list of holders, which is kept small.
const NOBODY: MemberId = MemberId(u32::MAX);

/// Reclaims the chunks that objects leave behind.
pub(crate) trait ChunkReclaimer: Send + Sync {
    /// An object was retired that takes `bytes` on `member`: they are freed once it is read no more.
    fn retired(&self, member: MemberId, bytes: u64);

    /// The same bytes are not to be freed there: the chunk was lost, or moved.
    fn unretired(&self, member: MemberId, bytes: u64);

    /// A retired object is read no more: `chunk` of `member` is not needed, which took `bytes`
    /// there.
    fn free(&self, chunk: ChunkId, member: MemberId, bytes: u64);

    /// A member let go of a retired object's chunk that took `bytes`.
    fn freed(&self, member: MemberId, bytes: u64);

    /// `chunk` of `member` is not needed any more, but its object lives on without it.
    fn abandon(&self, chunk: ChunkId, member: MemberId, bytes: u64);

    /// The object lacks a chunk.
    fn repair(&self, object: Arc<Object>);
}

/// A committed value.
///
/// What every read needs comes first and stays in this order, in two lines of the processor's cache.
#[repr(C)]
pub(crate) struct Object {
    key: Box<[u8]>,
    expiration: Expiration,
    geometry: Geometry,
    write: WriteId,
    reference_bit: ReferenceBit,
    /// Where it is in the ring.
    pub(super) slot: AtomicU32,
    version: Version,
    holders: Mutex<Box<[MemberId]>>,
    pub(crate) residence: Residence,
    /// Where the bytes are, if this is the head of a value that is written in pieces.
    parts: Option<Box<Parts>>,
    dead: AtomicBool,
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
            parts: None,
            dead: AtomicBool::new(false),
            slot: AtomicU32::new(u32::MAX),
            reclaimer,
        })
    }

    /// An object that was found on its members.
    pub(crate) fn found(
        recovered: RecoveredObject<MemberId>,
        reclaimer: Arc<dyn ChunkReclaimer>,
    ) -> Arc<Self> {
        let holders = recovered.holders.iter();
        let object = Self::new(
            recovered.key,
            recovered.write,
            recovered.version,
            recovered.geometry,
            holders.map(|holder| holder.unwrap_or(NOBODY)).collect(),
            Expiration::new(recovered.expires_at, recovered.expiry_sequence),
            reclaimer,
        );
        object.reference_bit.rank_by_write(object.version);
        object
    }

    /// An object whose bytes are outside the pool.
    pub(crate) fn parked(
        key: &[u8],
        write: WriteId,
        version: Version,
        copy: Arc<ExternalCopy>,
        expiration: Expiration,
        reclaimer: Arc<dyn ChunkReclaimer>,
    ) -> Arc<Self> {
        let geometry = Geometry::new(copy.size(), Code::new(1, 0).expect("one chunk is a code"));
        let mut object = Self::new(
            key.into(),
            write,
            version,
            geometry,
            [NOBODY].into(),
            expiration,
            reclaimer,
        );
        Arc::get_mut(&mut object).expect("it is new").residence = Residence::parked(copy);
        object
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the position that it has or had in the catalog.
    pub(crate) fn slot(&self) -> usize {
        self.slot.load(Relaxed) as usize
    }

    pub(crate) fn version(&self) -> Version {
        self.version
    }

    /// Returns the length of the value.
    pub(crate) fn size(&self) -> u64 {
        self.parts().map_or(self.stored_size(), Parts::size)
    }

    /// Returns the bytes in its own chunks, without parity. A head has none.
    pub(crate) fn stored_size(&self) -> u64 {
        self.geometry.size()
    }

    /// Makes a new, empty object the head of `parts`, if there are any.
    pub(crate) fn with_parts(mut self: Arc<Self>, parts: Option<Parts>) -> Arc<Self> {
        Arc::get_mut(&mut self).expect("it is new").parts = parts.map(Box::new);
        self
    }

    /// Returns the parts of the value if this is a head.
    pub(crate) fn parts(&self) -> Option<&Parts> {
        // Checking the size first keeps ordinary reads within the first two cache lines.
        if self.stored_size() > 0 {
            return None;
        }
        self.parts.as_deref()
    }

    /// Returns whether its key is an [internal](crate::keys::internal_key) one.
    pub(crate) fn is_internal(&self) -> bool {
        Database::is_internal(&self.key)
    }

    /// Bytes of a node's memory that a chunk takes.
    pub(crate) fn footprint(&self, index: usize) -> u64 {
        let (bytes, unit) = (self.geometry.chunk_len(index), self.geometry.unit());
        infinicache_wire::footprint(bytes, unit as u64, label::length(&self.key))
    }

    /// How many chunks it has when it is whole, how many of them are enough, and how many it can
    /// spare.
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

    /// When it expires.
    pub(crate) fn expiration(&self) -> &Expiration {
        &self.expiration
    }

    /// When it was last used.
    pub(crate) fn reference_bit(&self) -> &ReferenceBit {
        &self.reference_bit
    }

    /// From now on it is deleted; its chunks are freed when it is read no more.
    pub(crate) fn retire(&self) {
        let holders = self.holders();
        if self.dead.swap(true, Relaxed) {
            return;
        }
        for (index, &member) in holders.iter().enumerate() {
            if member != NOBODY {
                self.reclaimer.retired(member, self.footprint(index));
            }
        }
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.dead.load(Relaxed)
    }

    /// Which members hold its chunks, by index.
    pub(crate) fn members(&self) -> Vec<Option<MemberId>> {
        self.holders()
            .iter()
            .map(|&member| Some(member).filter(|&m| m != NOBODY))
            .collect()
    }

    /// Which member holds which of its chunks.
    pub(crate) fn held_by(&self) -> Vec<(u8, MemberId)> {
        let mut held = Vec::with_capacity(self.code().width());
        self.each_holder(|index, member| held.push((index as u8, member)));
        held
    }

    /// Does something with the index and the member of each of its chunks.
    pub(crate) fn each_holder(&self, mut act: impl FnMut(usize, MemberId)) {
        for (index, &member) in self.holders().iter().enumerate() {
            if member != NOBODY {
                act(index, member);
            }
        }
    }

    /// Bytes of the memory of `member` that its chunks take.
    pub(crate) fn bytes_on(&self, member: MemberId) -> u64 {
        let mut bytes = 0;
        self.each_holder(|index, holder| {
            if holder == member {
                bytes += self.footprint(index);
            }
        });
        bytes
    }

    /// Whether one of its chunks is on `member`.
    pub(crate) fn is_held_by(&self, member: MemberId) -> bool {
        self.holders().contains(&member)
    }

    /// How many chunks it has; fewer than `data` of its code are a loss.
    pub(crate) fn chunks_left(&self) -> usize {
        self.holders()
            .iter()
            .filter(|&&member| member != NOBODY)
            .count()
    }

    /// Whether it has fewer chunks than its code.
    pub(crate) fn lacks_chunks(&self) -> bool {
        self.chunks_left() < self.code().width()
    }

    /// `member` is gone, and all that it held; whether the object lost a chunk by it.
    pub(crate) fn lose(&self, member: MemberId) -> bool {
        let mut holders = self.holders();
        let mut lost = false;
        for (index, holder) in holders.iter_mut().enumerate() {
            if *holder != member {
                continue;
            }
            *holder = NOBODY;
            lost = true;
            if self.is_dead() {
                self.reclaimer.unretired(member, self.footprint(index));
            }
        }
        lost
    }

    /// Enters a chunk's new holder; returns the one that it had.
    pub(crate) fn move_to(&self, index: usize, member: MemberId) -> Option<MemberId> {
        let mut holders = self.holders();
        let previous = std::mem::replace(&mut holders[index], member);
        let previous = Some(previous).filter(|&member| member != NOBODY);
        if self.is_dead() {
            let bytes = self.footprint(index);
            self.reclaimer.retired(member, bytes);
            if let Some(previous) = previous {
                self.reclaimer.unretired(previous, bytes);
            }
        }
        previous
    }

    /// `member` let go of a chunk of an object that was retired: nothing is left to be freed.
    pub(crate) fn was_freed(&self, index: usize, member: MemberId) {
        {
            let mut holders = self.holders();
            // It may have moved since: that is another chunk, and not freed. Or the object is parked.
            if holders.get(index) != Some(&member) {
                return;
            }
            holders[index] = NOBODY;
        }
        self.reclaimer.freed(member, self.footprint(index));
    }

    fn holders(&self) -> MutexGuard<'_, Box<[MemberId]>> {
        self.holders.lock()
    }
}

/// Returns what the label of an object with this key and these parts calls it.
pub(crate) fn label_kind(key: &[u8], parts: Option<&Parts>) -> label::Kind {
    match parts {
        Some(parts) => label::Kind::Head(parts.last()),
        None if Database::is_internal(key) => label::Kind::Internal,
        None => label::Kind::Value,
    }
}

/// A read refers to an object and follows its chunks as they move.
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
        Some(self.0.holders()[index]).filter(|&member| member != NOBODY)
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
            holders[index] = NOBODY;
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

/// As logs name it. A key may be a secret, so they have the beginning of its SHA-256.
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

/// An object that is found by its key.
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
