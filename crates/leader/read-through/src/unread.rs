//! Drops what can be fetched again once nobody reads it, so that an idle cache costs nothing.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use infinicache_objects::{Database, Loss, Object, OriginRecord};
use infinicache_wire::pages::KEEP_RESPONSES_WITHOUT_PAGES;

use crate::{heads, read_through::ReadThrough};

/// The times after which unread objects are dropped.
#[derive(Clone, Copy, Debug)]
pub struct UnreadLimits {
    /// For any object whose policy has no other.
    pub keep_unread: Duration,
    /// For all objects together, if that lets the cache hibernate.
    pub drop_pages_when_idle: Option<Duration>,
}

/// The state of one visit of all objects.
pub struct UnreadSweep<'a> {
    cache: &'a ReadThrough,
    options: UnreadLimits,
    /// The bytes on the nodes of each bucket and mirror.
    stored: Vec<u64>,
    /// The objects on the nodes, if all are refetchable and have been unread long enough to hibernate.
    before_hibernation: Option<Vec<Weak<Object>>>,
    /// `None` once a mirrored file has been found to have pages.
    mirror_metadata: Option<MirrorMetadata>,
}

/// The responses and seals of mirrors that no pin needs. Processes serve their own copies of these,
/// so they count as read for as long as any file has pages.
#[derive(Default)]
struct MirrorMetadata {
    /// The objects that have been unread for their `keep-unread`.
    unread: Vec<Weak<Object>>,
    others: Vec<Weak<Object>>,
    /// True if any of them was used within [`KEEP_RESPONSES_WITHOUT_PAGES`].
    is_in_use: bool,
}

impl MirrorMetadata {
    fn add(&mut self, object: &Arc<Object>, idle: Duration, is_unread: bool) {
        self.is_in_use |= idle < KEEP_RESPONSES_WITHOUT_PAGES;
        if is_unread {
            self.unread.push(Arc::downgrade(object));
        } else {
            self.others.push(Arc::downgrade(object));
        }
    }

    /// Drops what would only keep the nodes awake, given that no file has pages to serve in an outage.
    fn drop_unused(mut self, cache: &ReadThrough) {
        // All or none: a public response must not outlive the refusal that has withdrawn it, and a
        // download in progress needs its listing, however long ago that was stored.
        if !self.is_in_use && !self.others.is_empty() && !cache.expects_supplied_pages() {
            self.unread.append(&mut self.others);
        }
        for object in self.unread.iter().filter_map(Weak::upgrade) {
            cache.objects.discard(&object, "expired");
        }
    }
}

impl<'a> UnreadSweep<'a> {
    /// Begins a visit.
    pub fn new(cache: &'a ReadThrough, options: UnreadLimits) -> Self {
        Self {
            cache,
            options,
            stored: vec![0; cache.shared.collections.all().len()],
            before_hibernation: options.drop_pages_when_idle.map(|_| Vec::new()),
            mirror_metadata: Some(MirrorMetadata::default()),
        }
    }

    /// Considers an object that has not been used for `idle`. Returns whether it was dropped.
    pub fn visit(&mut self, object: &Arc<Object>, idle: Duration) -> bool {
        // The key of an extent can be in the database of uploads, or from before a rename.
        let owner = object.owners().pop();
        let key = owner.as_ref().map_or(object.key(), |owner| &owner.key[..]);
        let is_dropped = self.drop_if_unread(object, key, idle);
        if !is_dropped
            && !object.residence.is_parked()
            && let Some(index) = self.cache.shared.collections.index_of(key)
        {
            self.stored[index] += object.quota_bytes();
        }
        is_dropped
    }

    /// Drops an idle head that has no bytes, and takes one off the nodes if it `should_park`.
    pub fn visit_head(
        &self,
        head: &Arc<Object>,
        record: &Arc<OriginRecord>,
        idle: Duration,
        should_park: bool,
    ) {
        heads::maintain(self.cache, head, record, idle, should_park);
    }

    fn drop_if_unread(&mut self, object: &Arc<Object>, key: &[u8], idle: Duration) -> bool {
        let is_mirrored = Database::of(key) == Database::MIRRORS;
        let is_droppable = self.cache.objects.loss(object) == Loss::Refetchable
            && !self.cache.shared.origins.may_be_pinned(object)
            && !object.is_listed();
        let is_on_nodes = !object.residence.is_parked();
        if Some(idle) < self.options.drop_pages_when_idle || is_on_nodes && !is_droppable {
            self.before_hibernation = None;
        } else if let Some(objects) = self.before_hibernation.as_mut().filter(|_| is_on_nodes) {
            objects.push(Arc::downgrade(object));
        }
        if is_mirrored && object.is_page() {
            self.mirror_metadata = None;
        }
        if !is_droppable {
            return false;
        }
        let keep_unread = self.cache.shared.policies.of(key, |it| it.keep_unread);
        let is_unread = idle >= keep_unread.unwrap_or(self.options.keep_unread);
        if let Some(metadata) = &mut self.mirror_metadata
            && is_mirrored
            && !self.cache.shared.origins.is_or_may_be_pinned(key)
        {
            metadata.add(object, idle, is_unread);
        }
        if !is_unread {
            return false;
        }
        let is_empty_head = object.origin_record().is_some() && object.size() == 0;
        (object.has_origin_bytes() || is_empty_head)
            && self.cache.objects.discard(object, "expired")
    }

    /// Drops what depends on all other objects.
    pub fn finish(self) {
        if let Some(metadata) = self.mirror_metadata {
            metadata.drop_unused(self.cache);
        }
        let idle = self.before_hibernation.unwrap_or_default();
        for object in idle.iter().filter_map(Weak::upgrade) {
            if !object.residence.is_backed_up() || !self.cache.objects.park(&object) {
                self.cache.objects.discard(&object, "expired");
            }
        }
        heads::retire_abandoned(self.cache);
        self.cache.shared.probation.sweep();
        self.cache.shared.collections.set_sizes(self.stored);
    }
}

impl ReadThrough {
    /// Forgets the versions that nothing refers to any more, and returns the stored keys of their pages.
    pub fn take_unused_pages(&self) -> Vec<Bytes> {
        let mut keys = Vec::new();
        // Until the backing store's log is loaded, a record does not know all of its pages.
        if self.objects.check_open().is_err() {
            return keys;
        }
        for record in self.shared.records.take_unused() {
            keys.extend(record.page_keys());
            let slices = record.slices_from(0).to_vec();
            drop(record);
            // A copy may keep them, without this object's pin.
            for slice in slices {
                self.objects.catalog().reindex(slice.extent.key());
            }
        }
        keys
    }

    /// Rebuilds the records of the pages in the backing store, given as stored keys and lengths.
    pub fn recover_pages(&self, pages: &[(Bytes, u64)]) {
        let pages = pages.iter().map(|(key, size)| (&key[..], *size));
        self.shared
            .records
            .recover(pages, |key| self.shared.origins.default_expiry(key));
    }
}
