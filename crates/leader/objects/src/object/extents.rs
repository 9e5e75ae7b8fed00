//! Extents: immutable internal objects that hold the bytes of [listed](super::extent_list) values.
//!
//! Several values may list one extent. References are counted only in memory, and a new leader
//! derives them from the lists that it recovers. Dropping the last one queues the extent for
//! deletion.

use std::{
    fmt, mem,
    ops::Range,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use infinicache_wire::Version;
use parking_lot::Mutex;

use super::{Extent, Extents, Object, Owner, SharedList, Slice};
use crate::metadata::uploads::UnfinishedUpload;

impl Owner {
    pub(crate) fn new(key: Bytes) -> Arc<Self> {
        let may_pin = AtomicBool::new(true);
        Arc::new(Self { key, may_pin })
    }

    /// Returns `false` while its extents wait for room among the pinned ones.
    pub fn may_pin(&self) -> bool {
        self.may_pin.load(Relaxed)
    }

    pub fn set_may_pin(&self, may_pin: bool) {
        self.may_pin.store(may_pin, Relaxed);
    }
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
            value_size: AtomicU64::new(0),
            extents: self.clone(),
        })
    }

    pub(crate) fn release(&self, key: Bytes, extents: Vec<Arc<Extent>>) {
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

    pub(crate) fn add_growing(&self, list: &Arc<SharedList>) {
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
    /// Returns the stored key of the extent's own object.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    pub(crate) fn id(&self) -> Option<Version> {
        self.id
    }

    /// Returns whether it was written as part of a write through.
    pub fn is_staged(&self) -> bool {
        self.is_staged.load(Relaxed)
    }

    /// Returns the length of the largest complete value that has listed it, if there was one.
    pub(crate) fn value_size(&self) -> Option<u64> {
        Some(self.value_size.load(Relaxed)).filter(|size| *size > 0)
    }

    pub(crate) fn record_value_size(&self, size: u64) {
        self.value_size.fetch_max(size, Relaxed);
    }

    /// Returns the objects of origins whose bytes it has. A copy shares the extents of its source.
    pub fn owners(&self) -> Vec<Arc<Owner>> {
        self.owners
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    pub(crate) fn add_owner(&self, owner: &Arc<Owner>) {
        let mut owners = self.owners.lock();
        owners.retain(|other| other.strong_count() > 0);
        owners.push(Arc::downgrade(owner));
    }

    /// Returns whether a value, a part or an unflushed write needs it.
    pub fn is_listed(&self) -> bool {
        self.lists.lock().iter().any(|list| list.strong_count() > 0)
    }

    pub(crate) fn add_list(&self, list: &Arc<SharedList>) {
        let is_staged = list
            .upload
            .as_ref()
            .is_some_and(|upload| upload.is_staged());
        self.is_staged.fetch_or(is_staged, Relaxed);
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
    pub(crate) fn heads(&self) -> Vec<Option<Arc<Object>>> {
        let lists = Vec::from_iter(self.lists.lock().iter().filter_map(Weak::upgrade));
        lists.iter().map(|it| it.head()).collect()
    }
}

impl Slice {
    /// Returns the number of bytes.
    #[expect(clippy::len_without_is_empty, reason = "no caller asks that")]
    pub fn len(&self) -> u64 {
        self.range.end - self.range.start
    }

    pub(crate) fn clip(&self, range: &Range<u64>) -> Self {
        let start = self.range.start.max(range.start);
        Self {
            range: start..self.range.end.min(range.end),
            extent: self.extent.clone(),
            skip: self.skip + (start - self.range.start),
        }
    }
}

impl SharedList {
    pub(crate) fn new(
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
    pub(crate) fn head(&self) -> Option<Arc<Object>> {
        self.head.lock().as_ref()?.upgrade()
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
