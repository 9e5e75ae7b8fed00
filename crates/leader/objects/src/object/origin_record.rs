//! What the leader knows about one version of an origin's object.
//!
//! The key's own object is an empty *head* that refers to the record, so expiry, deletion and
//! recovery work as for any value. The bytes are in [pages](infinicache_keys::page_key), which are
//! stored and evicted one by one, and outlive the head until the object is revalidated. If this
//! cache wrote the version, they are also in the [extents of that write](super::written).

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;

use infinicache_keys::page_key::{self, UNKNOWN_SIZE};
use infinicache_membership::list_label::ListLabel;
use infinicache_wire::{
    Attributes,
    pages::{MAX_OBJECT_BYTES, Record},
};
use parking_lot::{Mutex, MutexGuard};

use super::{OriginRecord, Slice, Written, fetches::Fetches, unread_bytes::UnreadBytes};

impl OriginRecord {
    /// Creates a record. With `is_sized` false, the keys of its pages do not contain its size.
    pub fn new(key: Bytes, record: Record, is_sized: bool) -> Self {
        Self {
            key,
            key_size: if is_sized { record.size } else { UNKNOWN_SIZE },
            record,
            written: None,
            is_tracked: true,
            has_changed: AtomicBool::new(false),
            uncounted: AtomicU64::new(0),
            state: Mutex::default(),
            fetches: Mutex::default(),
            unread: Mutex::default(),
        }
    }

    /// Locks the account of the fetched bytes that no read has counted.
    pub fn unread(&self) -> MutexGuard<'_, UnreadBytes> {
        self.unread.lock()
    }

    /// Creates a record from a reader's description of it.
    pub fn untracked(key: Bytes, record: Record) -> Self {
        Self {
            is_tracked: false,
            ..Self::new(key, record, true)
        }
    }

    /// Creates the record of a version that this cache wrote. Clients see `attributes`.
    pub fn of_write(record: Record, written: Written, attributes: Attributes) -> Self {
        let mut origin = Self::new(written.owner.key.clone(), record, true);
        origin.written = Some(Box::new(written));
        origin.set_attributes(Some(attributes));
        origin.renew(None);
        origin
    }

    /// Returns the written slices that end after `offset`. Their extents may have been evicted.
    pub fn slices_from(&self, offset: u64) -> &[Slice] {
        let Some(written) = &self.written else {
            return &[];
        };
        let slices = &written.slices;
        &slices[slices.partition_point(|slice| slice.range.end <= offset)..]
    }

    /// Returns the list of extents in the label of its head, if that has one.
    pub(crate) fn list(&self) -> Option<&Arc<ListLabel>> {
        self.written.as_ref()?.list.as_ref()
    }

    /// Returns the stored key of a page.
    pub fn page_key(&self, index: u64) -> Bytes {
        page_key::encode(&self.key, &self.record, self.key_size, index)
    }

    /// Returns the stored keys of the pages that may be in the catalog.
    pub fn page_keys(&self) -> impl Iterator<Item = Bytes> {
        let pages = self.known_pages(..);
        pages.into_iter().map(|index| self.page_key(index))
    }

    /// Returns whether the origin is known to have another version by now.
    pub fn has_changed(&self) -> bool {
        self.has_changed.load(Relaxed)
    }

    /// Returns whether this version came from `origin`, and is not known to have changed there.
    pub fn may_be_current_at(&self, origin: u64) -> bool {
        self.record.origin == Some(origin) && !self.has_changed()
    }

    /// Returns whether the object is being downloaded to find out its size.
    pub fn is_size_unknown(&self) -> bool {
        self.key_size == UNKNOWN_SIZE && self.record.size == MAX_OBJECT_BYTES
    }

    /// Records that the origin has another version. Returns `false` if that was known.
    pub fn mark_changed(&self) -> bool {
        !self.has_changed.swap(true, Relaxed)
    }

    /// Locks the leases on its pages, and the state of its downloads.
    pub fn fetches(&self) -> MutexGuard<'_, Fetches> {
        self.fetches.lock()
    }
}

/// Omits the key, which may be a secret.
impl fmt::Debug for OriginRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OriginRecord({})", self.record.id)
    }
}
