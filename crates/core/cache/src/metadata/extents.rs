//! Extents: immutable internal objects that hold the bytes of [listed](super::extent_list) values.
//!
//! Several values may list one extent. References are counted only in memory, and a new leader
//! derives them from the lists that it recovers. Dropping the last one queues the extent for
//! deletion.

use std::{
    any::Any,
    fmt, mem,
    ops::Range,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use infinicache_wire::Version;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::uploads::UnfinishedUpload;
use crate::keys::database::Database;

/// The catalog's object for a listed value. Its type is erased, because the catalog builds on this
/// module.
pub(crate) type Head = dyn Any + Send + Sync;

/// A reference to an extent, which keeps its object from being deleted as unused.
pub(crate) struct Extent {
    /// The stored key of its object.
    key: Bytes,
    /// The ID by which labels list it. A piece of a value has none, because its key links it.
    id: Option<Version>,
    lists: Mutex<Vec<Weak<SharedList>>>,
    /// The objects of origins whose bytes it has.
    owners: Mutex<Vec<Weak<Owner>>>,
    /// True if its bytes were sent to an origin while they were stored.
    is_staged: AtomicBool,
    extents: Arc<Extents>,
}

/// An origin's object, as its [written](super::written) extents see it. It outlives any of them.
pub(crate) struct Owner {
    /// The stored key of the object.
    pub(crate) key: Bytes,
    may_pin: AtomicBool,
}

impl Owner {
    pub(super) fn new(key: Bytes) -> Arc<Self> {
        let may_pin = AtomicBool::new(true);
        Arc::new(Self { key, may_pin })
    }

    /// Returns `false` while its extents wait for room among the pinned ones.
    pub(crate) fn may_pin(&self) -> bool {
        self.may_pin.load(Relaxed)
    }

    pub(crate) fn set_may_pin(&self, may_pin: bool) {
        self.may_pin.store(may_pin, Relaxed);
    }
}

/// A range of a value whose bytes are consecutive in one extent.
#[derive(Clone, Debug)]
pub(crate) struct Slice {
    /// The offsets in the value.
    pub(crate) range: Range<u64>,
    pub(crate) extent: Arc<Extent>,
    /// The offset of the first byte in the extent.
    pub(crate) skip: u64,
}

/// The state that all heads of one list share, including replaced ones that are still being read.
pub(crate) struct SharedList {
    /// The stored key of the value.
    key: Bytes,
    /// Oldest first. The last piece of a growing list may have failed.
    pub(super) slices: Mutex<Vec<Slice>>,
    pub(super) head: Mutex<Option<Weak<Head>>>,
    /// The upload of which the value is a part.
    pub(super) upload: Option<Arc<UnfinishedUpload>>,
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

impl Extents {
    /// Returns the first reference to an extent whose object has, or will get, the stored `key`.
    pub(crate) fn add(self: &Arc<Self>, key: Bytes, id: Option<Version>) -> Arc<Extent> {
        Arc::new(Extent {
            key,
            id,
            lists: Mutex::default(),
            owners: Mutex::default(),
            is_staged: AtomicBool::new(false),
            extents: self.clone(),
        })
    }

    pub(super) fn release(&self, key: Bytes, extents: Vec<Arc<Extent>>) {
        self.released.lock().push((key, extents));
        self.changed.notify_one();
    }

    /// Returns the stored keys of the unused extents. The extents of a dropped list stay in use
    /// while `may_be_recovered` returns `true` for the key of its value.
    pub(crate) fn take_unused(&self, may_be_recovered: impl Fn(&[u8]) -> bool) -> Vec<Bytes> {
        let mut released = mem::take(&mut *self.released.lock());
        if !released.is_empty() {
            released.retain(|(key, _)| may_be_recovered(key));
            self.released.lock().append(&mut released);
        }
        mem::take(&mut self.unused.lock())
    }

    /// Records that an object of `extent` has left the catalog. It may have a successor.
    pub(crate) fn record_removal(&self, extent: &Weak<Extent>) {
        if extent.strong_count() > 0 {
            self.removed.lock().push(extent.clone());
            self.changed.notify_one();
        }
    }

    /// Returns and forgets the extents that were passed to [`Self::record_removal`].
    pub(crate) fn take_removed(&self) -> Vec<Arc<Extent>> {
        let removed = mem::take(&mut *self.removed.lock());
        removed.iter().filter_map(Weak::upgrade).collect()
    }

    /// Makes the next [`Self::take_removed`] return `extent` again.
    pub(crate) fn keep_removed(&self, extent: &Arc<Extent>) {
        self.removed.lock().push(Arc::downgrade(extent));
    }

    pub(super) fn add_growing(&self, list: &Arc<SharedList>) {
        self.growing.lock().push(Arc::downgrade(list));
    }

    /// Returns the lists that grow by pieces, without keeping them in use.
    pub(crate) fn growing(&self) -> Vec<Weak<SharedList>> {
        let mut growing = self.growing.lock();
        growing.retain(|it| it.strong_count() > 0);
        growing.clone()
    }
}

impl Extent {
    pub(crate) fn key(&self) -> &Bytes {
        &self.key
    }

    pub(crate) fn id(&self) -> Option<Version> {
        self.id
    }

    pub(crate) fn is_staged(&self) -> bool {
        self.is_staged.load(Relaxed)
    }

    /// Returns the objects of origins whose bytes it has. A copy shares the extents of its source.
    pub(crate) fn owners(&self) -> Vec<Arc<Owner>> {
        self.owners
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    pub(super) fn add_owner(&self, owner: &Arc<Owner>) {
        let mut owners = self.owners.lock();
        owners.retain(|other| other.strong_count() > 0);
        owners.push(Arc::downgrade(owner));
    }

    /// Returns whether a value, a part or an unflushed write needs it.
    pub(crate) fn is_listed(&self) -> bool {
        self.lists.lock().iter().any(|list| list.strong_count() > 0)
    }

    pub(super) fn add_list(&self, list: &Arc<SharedList>) {
        self.is_staged
            .fetch_or(Database::is_staged(&list.key), Relaxed);
        let mut lists = self.lists.lock();
        if lists.len() == lists.capacity() {
            lists.retain(|it| it.strong_count() > 0);
        }
        if lists
            .last()
            .is_none_or(|it| it.as_ptr() != Arc::as_ptr(list))
        {
            lists.push(Arc::downgrade(list));
        }
    }

    /// Returns the latest head of each list that has this extent, even if it is only being read.
    /// A list whose first head is still being written has `None`.
    ///
    /// This does not access the catalog, so eviction can call it under the ring lock.
    pub(crate) fn heads<T: Any + Send + Sync>(&self) -> Vec<Option<Arc<T>>> {
        let lists = Vec::from_iter(self.lists.lock().iter().filter_map(Weak::upgrade));
        lists.iter().map(|it| it.head()).collect()
    }
}

impl Slice {
    pub(crate) fn len(&self) -> u64 {
        self.range.end - self.range.start
    }

    pub(super) fn clip(&self, range: &Range<u64>) -> Self {
        let start = self.range.start.max(range.start);
        Self {
            range: start..self.range.end.min(range.end),
            extent: self.extent.clone(),
            skip: self.skip + (start - self.range.start),
        }
    }
}

impl SharedList {
    pub(super) fn new(
        extents: &Arc<Extents>,
        key: &[u8],
        slices: Vec<Slice>,
        upload: Option<Arc<UnfinishedUpload>>,
    ) -> Arc<Self> {
        if let Some(upload) = &upload {
            upload.add_part(slices.iter().map(Slice::len).sum());
        }
        let list = Arc::new(Self {
            key: Bytes::copy_from_slice(key),
            slices: Mutex::new(slices),
            head: Mutex::default(),
            upload,
            extents: extents.clone(),
        });
        for slice in list.slices.lock().iter() {
            slice.extent.add_list(&list);
        }
        list
    }

    /// Returns the latest head, unless it has been dropped or is still being written.
    pub(crate) fn head<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        self.head.lock().as_ref()?.upgrade()?.downcast().ok()
    }
}

impl Drop for SharedList {
    fn drop(&mut self) {
        if let Some(upload) = &self.upload {
            upload.remove_part(self.slices.get_mut().iter().map(Slice::len).sum());
        }
        let slices = mem::take(self.slices.get_mut()).into_iter();
        let extents = slices.map(|it| it.extent).collect();
        self.extents.release(mem::take(&mut self.key), extents);
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        self.extents.unused.lock().push(mem::take(&mut self.key));
    }
}

/// Omits the key, which may be a secret.
impl fmt::Debug for Extent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Extent({:?})", self.id)
    }
}

/// Omits the key, which may be a secret.
impl fmt::Debug for SharedList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SharedList({} slices)", self.slices.lock().len())
    }
}
