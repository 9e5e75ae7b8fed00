//! The metadata of one committed value, and the types that refer to it and to each other.
//!
//! ```text
//! Object ──▶ Content::Listed ──▶ ExtentList ──▶ SharedList ──▶ Slice ──▶ Extent ┄▶ SharedList ┄▶ Object
//!        ──▶ Content::Paged  ──▶ OriginRecord ──▶ Written ───▶ Slice
//!        ──▶ Content::Extent ┄▶ Extent                                    ┄▶ is a weak reference
//! ```
//!
//! An object leaves the catalog when it is replaced, deleted, expired, evicted or lost. Readers keep it alive by
//! holding a reference. Its chunks are freed on the nodes when the last reference is dropped.
//!
//! - [`content`], [`chunks`], [`labels`]: where its bytes are, who holds them, and what is stored with them;
//! - [`expiration`], [`reference_bit`], [`residence`]: its expiry time, last use and location;
//! - [`extent_list`], [`extents`]: values whose bytes are in several objects, or are shared;
//! - [`origin_record`], [`record_state`], [`check`], [`fetches`], [`unread_bytes`], [`written`]: the objects of origins.

pub(crate) mod check;
mod chunks;
pub(crate) mod content;
pub(crate) mod expiration;
pub(crate) mod extent_list;
mod extents;
pub(crate) mod fetches;
pub(crate) mod labels;
mod origin_record;
mod record_state;
pub(crate) mod reference_bit;
mod residence;
mod unread_bytes;
mod written;

use std::{
    borrow::Borrow,
    collections::BTreeSet,
    fmt,
    hash::{Hash, Hasher},
    ops::{Deref, Range},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use bytes::Bytes;
use infinicache_erasure::{Code, Geometry};
use infinicache_keys::{
    database::Database,
    role::{ObjectKey, Role},
};
use infinicache_membership::{list_label::ListLabel, recovered_state::RecoveredObject};
use infinicache_store::Backup;
use infinicache_wire::{
    Attributes, ChunkId, MemberId, Version, WriteId, contents::FileLabel, pages::Record,
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

use self::{
    check::Check, expiration::Expiration, fetches::Fetches, reference_bit::ReferenceBit,
    residence::Residence,
};
use crate::metadata::uploads::UnfinishedUpload;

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
pub enum Content {
    /// It is the empty head of a value whose bytes are in these extents.
    Listed(ExtentList),
    /// It is the empty head of an origin's object, whose bytes are in pages or written extents.
    Paged(Arc<OriginRecord>),
    /// It is an extent of listed values.
    Extent(Weak<Extent>),
}

/// One version of a listed value. It has at least one byte.
#[derive(Clone, Debug)]
pub struct ExtentList {
    shared: Arc<SharedList>,
    /// The number of slices that belong to this version.
    count: usize,
    size: u64,
    form: Form,
}

#[derive(Clone, Debug)]
enum Form {
    Composed(Arc<ListLabel>),
    Growing {
        /// The ID of the last piece.
        last: u64,
        /// The size of the base, less the cost of the pieces and of the gaps between them.
        allowance: u64,
    },
}

/// The state that all heads of one list share, including replaced ones that are still being read.
pub(crate) struct SharedList {
    /// The stored key of the value.
    key: Bytes,
    /// Oldest first. The last piece of a growing list may have failed.
    slices: Mutex<Vec<Slice>>,
    head: Mutex<Option<Weak<Object>>>,
    /// The upload of which the value is a part.
    upload: Option<Arc<UnfinishedUpload>>,
    extents: Arc<Extents>,
}

/// A range of a value whose bytes are consecutive in one extent.
#[derive(Clone, Debug)]
pub struct Slice {
    /// The offsets in the value.
    pub range: Range<u64>,
    /// The extent that has the bytes.
    pub extent: Arc<Extent>,
    /// The offset of the first byte in the extent.
    pub skip: u64,
}

/// A reference to an extent, which keeps its object from being deleted as unused.
pub struct Extent {
    /// The stored key of its object.
    key: Bytes,
    /// The ID by which labels list it. A piece of a value has none, because its key links it.
    id: Option<Version>,
    lists: Mutex<Vec<Weak<SharedList>>>,
    /// The objects of origins whose bytes it has.
    owners: Mutex<Vec<Weak<Owner>>>,
    /// True if its bytes were sent to an origin while they were stored.
    is_staged: AtomicBool,
    /// The length of the largest complete value that has listed it, or 0 if there was none.
    value_size: AtomicU64,
    extents: Arc<Extents>,
}

/// The extents and lists that need the attention of a background task.
#[derive(Debug, Default)]
pub(crate) struct Extents {
    /// The extents of dropped lists, with the stored key of each list's value.
    released: Mutex<Vec<(Bytes, Vec<Arc<Extent>>)>>,
    /// The stored keys of the extents that nothing refers to.
    unused: Mutex<Vec<Bytes>>,
    /// The extents whose objects were removed while they were listed.
    removed: Mutex<Vec<Weak<Extent>>>,
    /// The lists that grow by pieces, and are merged when they stop.
    growing: Mutex<Vec<Weak<SharedList>>>,
    /// Notified when a list is dropped or a listed extent is removed.
    pub(crate) changed: Notify,
}

/// An origin's object, as its [written](written) extents see it. It outlives any of them.
pub struct Owner {
    /// The stored key of the object.
    pub key: Bytes,
    may_pin: AtomicBool,
}

/// One version of an origin's object. Its pages are not deleted while a reference to it exists.
pub struct OriginRecord {
    /// The stored key of the object.
    pub key: Bytes,
    /// The description of this version that is sent to readers.
    pub record: Record,
    /// `Some` if this version was written through this cache.
    pub written: Option<Box<Written>>,
    /// The size in the keys of its pages.
    key_size: u64,
    /// False if only a reader of a previous leader knows it. Its pages are not stored then.
    pub is_tracked: bool,
    has_changed: AtomicBool,
    /// The bytes that the lookup downloaded, until a read has counted them as a miss.
    pub uncounted: AtomicU64,
    state: Mutex<RecordState>,
    fetches: Mutex<Fetches>,
    unread: Mutex<unread_bytes::UnreadBytes>,
}

/// The mutable part of an [`OriginRecord`]. Only [`record_state`] reads and changes it.
#[derive(Debug, Default)]
struct RecordState {
    /// The pages that may be in the catalog.
    pages: BTreeSet<u64>,
    group: Option<u64>,
    label: Option<Box<FileLabel>>,
    model: Option<Arc<dyn fmt::Debug + Send + Sync>>,
    is_storing_head: bool,
    expires_at: Option<u64>,
    is_confirmed: bool,
    attributes: Option<Attributes>,
    confirmed_at: Option<Instant>,
    /// When the last request for this object alone began that found this version, in Unix seconds.
    described_second: u64,
    /// True if listings show it differently, as they may a flushed write, so that it must not cause any.
    is_unlisted: bool,
    /// The last check that a read has started.
    check: Option<Arc<Check>>,
}

/// The write that a version came from.
pub struct Written {
    /// How the bytes got to the origin.
    pub path: WritePath,
    /// When this leader created the record.
    pub since: Instant,
    /// Ties the extents to the object's key.
    pub owner: Arc<Owner>,
    /// In order, possibly with gaps. Any of the extents may have been evicted.
    pub slices: Vec<Slice>,
    /// `None` for an empty object.
    pub(crate) list: Option<Arc<ListLabel>>,
}

/// The way in which a version reached its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WritePath {
    /// By a flush. Its writer got this ETag from the cache.
    Back(String),
    /// By a write through. Its writer got the origin's ETag.
    Through,
}

/// A committed value.
///
/// The fields that every read needs come first, in this order, so that they fit in two cache lines.
#[repr(C)]
pub struct Object {
    key: Box<[u8]>,
    expiration: Expiration,
    geometry: Geometry,
    write: WriteId,
    reference_bit: ReferenceBit,
    /// The object's slot in the ring.
    pub(crate) slot: AtomicU32,
    version: Version,
    holders: Mutex<Box<[MemberId]>>,
    /// The tiers that have the bytes.
    pub residence: Residence,
    content: Option<Box<Content>>,
    attributes: Option<Attributes>,
    role: Role,
    dead: AtomicBool,
    /// True for an extent that an origin's object has taken over. See [`Self::classify`].
    is_adopted: AtomicBool,
    reclaimer: Arc<dyn ChunkReclaimer>,
}

impl Object {
    pub(crate) fn new(
        key: ObjectKey<'_>,
        write: WriteId,
        version: Version,
        geometry: Geometry,
        holders: Box<[MemberId]>,
        expiration: Expiration,
        reclaimer: Arc<dyn ChunkReclaimer>,
    ) -> Arc<Self> {
        Arc::new(Self {
            key: key.bytes.into(),
            role: key.role,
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
        role: Role,
        reclaimer: Arc<dyn ChunkReclaimer>,
    ) -> Arc<Self> {
        let holders = recovered.holders.iter();
        let object = Self::new(
            ObjectKey {
                bytes: &recovered.key,
                role,
            },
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
        key: ObjectKey<'_>,
        write: WriteId,
        version: Version,
        backup: Option<Arc<Backup>>,
        expiration: Expiration,
        reclaimer: Arc<dyn ChunkReclaimer>,
    ) -> Arc<Self> {
        let size = backup.as_ref().map_or(0, |it| it.size());
        let geometry = Geometry::new(size, Code::new(1, 0).expect("1+0 is a valid code"));
        let mut object = Self::new(
            key,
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

    /// Returns the stored key.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the object's current or last slot in the catalog.
    pub fn slot(&self) -> usize {
        self.slot.load(Relaxed) as usize
    }

    /// Returns the version of the commit.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the bytes in the object's own chunks, without parity. This is 0 for a head.
    pub fn stored_size(&self) -> u64 {
        self.geometry.size()
    }

    /// Gives a new object its content.
    pub(crate) fn with_content(mut self: Arc<Self>, content: Option<Content>) -> Arc<Self> {
        Arc::get_mut(&mut self)
            .expect("a new object is not shared")
            .content = content.map(Box::new);
        self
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
    pub fn attributes(&self) -> Option<&Attributes> {
        self.attributes.as_ref()
    }

    /// Returns the purpose of the object.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns the stored key with its role.
    pub fn object_key(&self) -> ObjectKey<'_> {
        ObjectKey {
            bytes: &self.key,
            role: self.role,
        }
    }

    /// Returns whether this is a page of an origin's object.
    pub fn is_page(&self) -> bool {
        self.role == Role::Page
    }

    /// Returns whether no client can name it.
    pub fn is_internal(&self) -> bool {
        self.role.is_internal()
    }

    /// Returns the layout of the object's chunks.
    pub(crate) fn geometry(&self) -> Geometry {
        self.geometry
    }

    /// Returns the erasure code.
    pub fn code(&self) -> Code {
        self.geometry.code()
    }

    /// Returns the write that has stored the chunks.
    pub fn write(&self) -> WriteId {
        self.write
    }

    /// Returns the ID of chunk `index`.
    pub fn chunk(&self, index: usize) -> ChunkId {
        self.write.chunk(index)
    }

    /// Returns the object's expiry time.
    pub fn expiration(&self) -> &Expiration {
        &self.expiration
    }

    /// Returns the record of the object's last use.
    pub fn reference_bit(&self) -> &ReferenceBit {
        &self.reference_bit
    }
}

/// A reference to an object. It keeps the value readable and follows its chunks as they move.
#[derive(Clone, Debug)]
pub struct ObjectRef(pub Arc<Object>);

impl ObjectRef {
    /// Returns the length of the value in bytes.
    pub fn size(&self) -> u64 {
        self.0.size()
    }
}

impl Deref for ObjectRef {
    type Target = Object;

    fn deref(&self) -> &Object {
        &self.0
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
pub(crate) struct ByKey(pub(crate) Arc<Object>);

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
