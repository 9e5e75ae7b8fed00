//! What the leader knows about one version of an origin's object.
//!
//! The key's own object is an empty *head* that refers to the record, so expiry, deletion and
//! recovery work as for any value. The bytes are in [pages](crate::keys::page_key), which are
//! stored and evicted one by one, and outlive the head until the object is revalidated. If this
//! cache wrote the version, they are also in the [extents of that write](super::written).

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use bytes::Bytes;
use infinicache_host::clock;
use infinicache_membership::list_label::ListLabel;
use infinicache_pages::PageError;
use infinicache_wire::{
    Attributes,
    contents::FileLabel,
    pages::{MAX_OBJECT_BYTES, Record},
};
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

use super::{extents::Slice, models::Model, written::Written};
use crate::keys::page_key::{self, UNKNOWN_SIZE};

/// One version of an origin's object. Its pages are not deleted while a reference to it exists.
pub(crate) struct OriginRecord {
    /// The stored key of the object.
    pub(crate) key: Bytes,
    pub(crate) record: Record,
    /// `Some` if this version was written through this cache.
    pub(crate) written: Option<Box<Written>>,
    /// The size in the keys of its pages.
    key_size: u64,
    /// False if only a reader of a previous leader knows it. Its pages are not stored then.
    pub(crate) is_tracked: bool,
    has_changed: AtomicBool,
    /// The bytes that the lookup downloaded, until a read has counted them as a miss.
    pub(crate) uncounted: AtomicU64,
    state: Mutex<RecordState>,
}

/// The mutable part of an [`OriginRecord`].
#[derive(Debug, Default)]
pub(crate) struct RecordState {
    /// The pages that may be in the catalog.
    pub(crate) pages: BTreeSet<u64>,
    /// The pages that are being fetched.
    pub(crate) leases: BTreeMap<u64, LeaseState>,
    pub(crate) last_lease: u64,
    /// The pages that readers have announced, while a task is fetching them.
    pub(crate) announced: Option<BTreeSet<u64>>,
    /// When a waiting reader last caused an announcement.
    pub(crate) contended_at: Option<Instant>,
    /// The [group](super::probation) that its readers have named.
    pub(crate) group: Option<u64>,
    /// The name that its last reader has given it, if it is a mirrored file.
    pub(crate) label: Option<Box<FileLabel>>,
    /// Its model, once a page has been stored.
    pub(crate) model: Option<Arc<Model>>,
    /// True if the last attempt to store a page failed.
    pub(crate) is_store_failing: bool,
    /// True while the head is being written to the nodes.
    pub(crate) is_storing_head: bool,
    /// True if the object can only be downloaded from its start.
    pub(crate) is_sequential: bool,
    /// The next page of the sequential download that is running.
    pub(crate) pass: Option<u64>,
    /// True if readers must wait for that download, because the version will not last.
    pub(crate) is_pass_exclusive: bool,
    /// The error that ended the last such download, and its time.
    pub(crate) pass_error: Option<(PageError, Instant)>,
    /// The hashes of the blocks that were downloaded so far, if the origin cannot confirm the
    /// version. `None` if they were lost with the previous leader.
    pub(crate) hashes: Option<Vec<u64>>,
    /// When the head expires or has expired, in Unix milliseconds.
    pub(crate) expires_at: Option<u64>,
    /// True if this leader has had a head for it, so it is known not to have been deleted.
    pub(crate) is_confirmed: bool,
    /// The attributes that each new head gets. `None` if no head of it was recovered.
    pub(crate) attributes: Option<Attributes>,
    /// When the last request began whose response showed that the origin has this version.
    pub(crate) confirmed_at: Option<Instant>,
    /// When the last such request for this object alone began, in Unix seconds.
    pub(crate) described_second: u64,
    /// True if listings show it differently, as they may a flushed write, so that it must not cause any.
    pub(crate) is_unlisted: bool,
    /// The last check that a read has started.
    pub(crate) check: Option<Arc<Check>>,
}

impl RecordState {
    /// Returns whether missing pages come from a download that starts at the first byte.
    pub(crate) fn is_in_one_pass(&self) -> bool {
        self.is_sequential || self.is_pass_exclusive
    }
}

/// A request that asks the origin whether a version is current. Concurrent reads share it.
#[derive(Debug)]
pub(crate) struct Check {
    pub(crate) began: Instant,
    pub(crate) ended: CancellationToken,
    /// Not set if the origin failed.
    pub(crate) is_current: OnceLock<bool>,
}

impl Check {
    pub(crate) fn new() -> Self {
        Self {
            began: clock::now(),
            ended: CancellationToken::new(),
            is_current: OnceLock::new(),
        }
    }
}

/// The current lease on a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseState {
    pub(crate) number: u64,
    /// `None` for a fetch in this process, which cannot stop without ending its lease.
    pub(crate) until: Option<Instant>,
    /// True if the page goes straight to the nodes, so that the leader cannot serve it before it is stored.
    pub(crate) is_streamed: bool,
}

impl OriginRecord {
    /// Creates a record. With `is_sized` false, the keys of its pages do not contain its size.
    pub(crate) fn new(key: Bytes, record: Record, is_sized: bool) -> Self {
        Self {
            key,
            key_size: if is_sized { record.size } else { UNKNOWN_SIZE },
            record,
            written: None,
            is_tracked: true,
            has_changed: AtomicBool::new(false),
            uncounted: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    /// Creates a record from a reader's description of it.
    pub(crate) fn untracked(key: Bytes, record: Record) -> Self {
        Self {
            is_tracked: false,
            ..Self::new(key, record, true)
        }
    }

    /// Creates the record of a version that this cache wrote. Clients see `attributes`.
    pub(crate) fn of_write(record: Record, written: Written, attributes: Attributes) -> Self {
        let mut origin = Self::new(written.owner.key.clone(), record, true);
        origin.written = Some(Box::new(written));
        let state = origin.state.get_mut();
        state.attributes = Some(attributes);
        state.is_confirmed = true;
        origin
    }

    /// Returns the written slices that end after `offset`. Their extents may have been evicted.
    pub(crate) fn slices_from(&self, offset: u64) -> &[Slice] {
        self.written
            .as_ref()
            .map_or(&[], |written| written.slices_from(offset))
    }

    /// Returns the list of extents in the label of its head, if that has one.
    pub(crate) fn list(&self) -> Option<&Arc<ListLabel>> {
        self.written.as_ref()?.list.as_ref()
    }

    /// Returns the stored key of a page.
    pub(crate) fn page_key(&self, index: u64) -> Bytes {
        page_key::encode(&self.key, &self.record, self.key_size, index)
    }

    /// Returns the stored keys of the pages that may be in the catalog.
    pub(crate) fn page_keys(&self) -> impl Iterator<Item = Bytes> {
        let pages = self.state().pages.clone();
        pages.into_iter().map(|index| self.page_key(index))
    }

    /// Returns whether the origin is known to have another version by now.
    pub(crate) fn has_changed(&self) -> bool {
        self.has_changed.load(Relaxed)
    }

    /// Returns whether this version came from `origin`, and is not known to have changed there.
    pub(crate) fn may_be_current_at(&self, origin: u64) -> bool {
        self.record.origin == Some(origin) && !self.has_changed()
    }

    /// Returns whether the object is being downloaded to find out its size.
    pub(crate) fn is_size_unknown(&self) -> bool {
        self.key_size == UNKNOWN_SIZE && self.record.size == MAX_OBJECT_BYTES
    }

    /// Records that the origin has another version. Returns `false` if that was known.
    pub(crate) fn mark_changed(&self) -> bool {
        !self.has_changed.swap(true, Relaxed)
    }

    /// Records that a request for this object, which began at `at`, found this version.
    pub(crate) fn confirm(&self, at: Instant) {
        let mut state = self.state();
        state.confirmed_at = state.confirmed_at.max(Some(at));
        state.described_second =
            clock::unix_seconds().saturating_sub((clock::now() - at).as_secs());
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, RecordState> {
        self.state.lock()
    }
}

/// Omits the key, which may be a secret.
impl fmt::Debug for OriginRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OriginRecord({})", self.record.id)
    }
}
