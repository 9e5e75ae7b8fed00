//! The index of all objects, which maps keys to their chunks.
//!
//! The [`Catalog`] finds the value of a key, the objects to evict and the objects that have
//! expired. It does no I/O: a caller that removes an object must delete its chunks. A change is
//! submitted to the backing store's log before any reader can see it.
//!
//! - [`retention`]: which objects must stay, and which can be fetched again;
//! - `ring`: indexes objects by last use, expiry time and tenant;
//! - `ordered` and [`listing`]: index and list keys in byte order;
//! - `tally` and `chunk_sizes`: key and byte counts, and the largest chunk;
//! - [`flushes`]: hides flushed objects until they are deleted;
//! - [`victims`]: chooses the objects to evict, and [`shortfall`] tracks the bytes still needed.

mod chunk_sizes;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fixture;
pub(crate) mod flushes;
pub(crate) mod listing;
mod ordered;
pub(crate) mod retention;
pub(crate) mod ring;
pub(crate) mod shortfall;
pub(crate) mod tally;
pub(crate) mod victims;

use std::{
    hash::BuildHasher,
    sync::{Arc, Weak},
    time::Duration,
};

use dashmap::Entry;
use infinicache_host::{fail_point, hash::DashMap, task};
use infinicache_keys::{
    namespace::Namespace,
    tenant::{PerTenant, Prefix},
};
use infinicache_wire::Version;
use parking_lot::{Mutex, MutexGuard, RwLock};

use self::{
    flushes::{Flush, Flushes},
    listing::Listing,
    retention::Retention,
    ring::{
        KeptUsage, Ring,
        recency::{Order, Scope},
    },
    tally::Tally,
    victims::{EvictionClass, NotEnough, Wanted},
};
use super::{
    key_changes::{Change, KeyChanges, WatchedKey},
    key_leases::KeyLeases,
    removals::Removals,
};
use crate::{
    loss::SMALL_VALUE_BYTES,
    object::{ByKey, Object},
};

/// The number of objects that a background task visits in a second.
const SWEPT_PER_SECOND: usize = 50_000;

/// The index of all objects in the cache. Features visit, count and reorder them here, but cannot insert or remove any.
#[derive(Debug)]
pub struct Catalog {
    /// A map rather than a set, because a set cannot replace an entry in one step.
    objects: DashMap<ByKey, ()>,
    ring: Mutex<Ring>,
    /// Shared with the ring.
    flushes: Arc<Flushes>,
    /// A copy of the ring's, which can be read while the ring is locked.
    retention: RwLock<Arc<Retention>>,
    key_changes: KeyChanges,
    key_leases: KeyLeases,
    removals: Arc<Removals>,
}

impl Default for Catalog {
    fn default() -> Self {
        let ring = Ring::default();
        Self {
            objects: DashMap::default(),
            flushes: ring.flushes.clone(),
            ring: Mutex::new(ring),
            retention: RwLock::default(),
            key_changes: KeyChanges::default(),
            key_leases: KeyLeases::default(),
            removals: Arc::default(),
        }
    }
}

impl Catalog {
    /// Hides the objects that the result of `flush` covers, and calls `then`.
    ///
    /// No object is inserted or removed while the closures run, so a version that `flush` allocates
    /// is higher than that of every object. Returns `None` without calling them if `prefix` is
    /// neither empty nor a tenant's.
    pub(crate) fn begin_flush<T>(
        &self,
        prefix: &Prefix,
        flush: impl FnOnce() -> Flush,
        then: impl FnOnce() -> T,
    ) -> Option<(Arc<Flush>, T)> {
        let mut ring = self.ring.lock();
        let flush = Arc::new(ring.is_tracked(prefix).then(flush)?);
        self.removals.remove(flush.version);
        let unlisted = ring.begin_flush(flush.clone());
        let result = then();
        drop(ring);
        if !unlisted.is_empty() {
            drop(task::spawn_blocking(move || drop(unlisted)));
        }
        let is_flushed = |key: &[u8]| self.peek(key).is_some_and(|it| self.is_flushed(&it));
        self.key_changes.change_watched(is_flushed);
        Some((flush, result))
    }

    /// Resumes a previous leader's flush. Must be called before any object is inserted.
    pub(crate) fn resume_flush(&self, flush: Flush) {
        self.removals.remove(flush.version);
        self.ring.lock().begin_flush(Arc::new(flush));
    }

    /// Returns the flushes whose values are still being deleted.
    pub(crate) fn flushes(&self) -> Vec<Arc<Flush>> {
        self.flushes.all().clone()
    }

    /// Returns how many objects are flushed but not deleted.
    pub(crate) fn flushed(&self) -> u64 {
        self.ring.lock().flushed
    }

    /// Ends a flush, unless flushed objects remain.
    pub(crate) fn end_flush(&self, flush: &Arc<Flush>) {
        let ring = self.ring.lock();
        if ring.flushed == 0 {
            let is_other = |other: &Arc<Flush>| !Arc::ptr_eq(other, flush);
            self.flushes.change(|all| all.retain(is_other));
        }
    }

    /// Returns whether `object` is neither internal nor flushed.
    pub fn is_visible(&self, object: &Object) -> bool {
        self.flushes.show(object)
    }

    /// Returns whether `object` has bytes that the backing store can keep: it is a value or a page.
    pub fn may_back_up(&self, object: &Object) -> bool {
        // A backup would make the renewals of this record, and so its put, depend on the store.
        let is_value = object.is_from_client() && !object.is_record_of_segments();
        object.is_page() || is_value && !self.is_flushed(object)
    }

    /// Returns whether `object` was flushed and is waiting to be deleted.
    pub fn is_flushed(&self, object: &Object) -> bool {
        self.flushes.cover(object)
    }

    /// Returns the record of the newest removed versions.
    pub(crate) fn removals(&self) -> &Arc<Removals> {
        &self.removals
    }

    /// Returns whether every value that previous leaders committed after `version` is known to exist, or to have
    /// been replaced.
    pub fn has_kept_all_after(&self, version: Version) -> bool {
        self.removals.none_after(version)
    }

    /// Returns whether a value that this leader committed has been removed.
    pub fn has_removed_any(&self) -> bool {
        self.removals.own() > 0
    }

    /// Returns the registry of key watchers and listeners.
    pub fn key_changes(&self) -> &KeyChanges {
        &self.key_changes
    }

    pub(crate) fn key_leases(&self) -> &KeyLeases {
        &self.key_leases
    }

    /// Starts watching a key for changes.
    pub(crate) fn watch(&self, key: &[u8], now_ms: u64) -> WatchedKey {
        self.key_changes.watch(key, || {
            let object = self.peek(key).filter(|it| !self.is_flushed(it))?;
            let expires_at = object.expiration().at_ms();
            expires_at.filter(|&at| at > now_ms)
        })
    }

    /// Returns the object of a key and marks it as used. Returns `None` if it expired or was
    /// flushed.
    ///
    /// Calls `now_ms` only if the object has an expiry time, which saves reading the clock.
    pub(crate) fn get(&self, key: &[u8], now_ms: impl FnOnce() -> u64) -> Option<Arc<Object>> {
        let object = self.objects.get(key)?.key().0.clone();
        object.reference_bit().set_read();
        let is_expired =
            object.expiration().at_ms().is_some() && object.expiration().is_expired(now_ms());
        (!is_expired && !self.is_flushed(&object)).then_some(object)
    }

    /// Returns the object of a key, even if it expired or was flushed. Does not mark it as used.
    pub(crate) fn peek(&self, key: &[u8]) -> Option<Arc<Object>> {
        Some(self.objects.get(key)?.key().0.clone())
    }

    /// Returns the object of a key unless it is parked, even if it expired or was flushed. Does not mark it as used.
    pub fn peek_on_nodes(&self, key: &[u8]) -> Option<Arc<Object>> {
        self.peek(key)
            .filter(|object| !object.residence.is_parked())
    }

    /// Reserves capacity for `objects` more entries, because growing the map rehashes every key.
    pub(crate) fn reserve(&self, objects: usize) {
        let (shards, hasher) = (self.objects.shards(), self.objects.hasher());
        for shard in shards {
            let share = objects.div_ceil(shards.len());
            shard
                .write()
                .reserve(share, |(key, _)| hasher.hash_one(key));
        }
    }

    /// Atomically makes `object` the current object of its key, and returns the previous one.
    pub(crate) fn insert(&self, object: Arc<Object>) -> Option<Arc<Object>> {
        self.ring.lock().insert(&object);
        let previous = match self.objects.entry(ByKey(object.clone())) {
            Entry::Occupied(entry) => {
                self.removals.replace(entry.key().0.version());
                withdraw(&entry.key().0);
                Some(entry.replace_entry(()).0.0)
            }
            Entry::Vacant(entry) => {
                entry.insert(());
                None
            }
        };
        if let Some(previous) = &previous {
            self.ring.lock().replace(&object, previous);
        }
        self.reindex_short_extents(&object);
        let change = Change::Stored {
            is_new: previous.as_ref().is_none_or(|it| self.is_flushed(it)),
            expires: object.expiration().at_ms().is_some(),
        };
        if !object.is_internal() {
            self.key_changes.changed(object.key(), change);
        }
        previous
    }

    /// Queues the short extents of a head again, because the length of its value decides whether they count as small.
    fn reindex_short_extents(&self, head: &Object) {
        // The part of an upload does not tell the length of its value.
        let list = head.extents();
        if let Some(list) = list.filter(|list| list.is_composed() && list.upload().is_none()) {
            for key in list.keys_of_short_slices(SMALL_VALUE_BYTES) {
                self.reindex(&key);
            }
        }
    }

    /// Replaces `object` with `moved`, the same value in another location. Returns `false` if
    /// `object` is no longer current.
    ///
    /// The caller must hold the key's lock. Clients see no change.
    pub(crate) fn swap(&self, object: &Arc<Object>, moved: &Arc<Object>) -> bool {
        match self.objects.entry(ByKey(moved.clone())) {
            Entry::Occupied(entry) if Arc::ptr_eq(&entry.key().0, object) => {
                // The entry is locked, so no backup can be recorded concurrently.
                if let Some(backup) = object.residence.backup() {
                    moved.residence.set_backup(backup);
                }
                let mut ring = self.ring.lock();
                ring.insert(moved);
                ring.replace(moved, object);
                entry.replace_entry(());
                drop(ring);
                self.key_leases.begin_revoke(object.key());
                true
            }
            _ => false,
        }
    }

    /// Calls `act` if `object` is the current object of its key, and keeps it current during the
    /// call. Returns whether `act` was called.
    pub(crate) fn while_current(&self, object: &Arc<Object>, act: impl FnOnce()) -> bool {
        let current = self.objects.get(object.key());
        let is_current = current
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(&it.key().0, object) && !self.is_flushed(object));
        (is_current || fail_point("backup_if_current"))
            .then(act)
            .is_some()
    }

    /// Removes `object` if it is still the current object of its key, and returns whether it was.
    pub(crate) fn remove(&self, object: &Arc<Object>, reason: Change) -> bool {
        if reason != Change::Evicted {
            // Record the removal first, so that it is visible to anyone who sees the key missing.
            self.removals.remove(object.version());
        }
        let is_current = |candidate: &ByKey, (): &()| {
            let is_current = Arc::ptr_eq(&candidate.0, object);
            if is_current {
                withdraw(object);
            }
            is_current
        };
        let removed = self.objects.remove_if(object.key(), is_current).is_some();
        if removed {
            let is_visible = self.is_visible(object);
            self.ring.lock().remove(object);
            if is_visible {
                self.key_leases.begin_revoke(object.key());
                self.key_changes.changed(object.key(), reason);
            }
        }
        removed
    }

    /// Sets the expiry time of `object`. `None` makes it persistent.
    pub(crate) fn set_expiry(&self, object: &Arc<Object>, at_ms: Option<u64>) {
        if let Some(backup) = object.residence.backup()
            && !fail_point("expiry_logged")
        {
            backup.record(
                object.key(),
                object.version(),
                object.expiration().next(at_ms),
            );
        }
        self.ring.lock().set_expiry(object, at_ms);
        let expires = at_ms.is_some();
        self.key_changes
            .changed(object.key(), Change::ExpiryChanged { expires });
    }

    /// Returns the objects to evict to free the `wanted` space. Empty if no eviction is needed.
    ///
    /// # Errors
    ///
    /// [`NotEnough`] if the evictable objects would not free enough.
    pub(crate) fn victims(
        &self,
        wanted: &Wanted,
        eviction_class: impl Fn(&Arc<Object>) -> EvictionClass,
    ) -> Result<Vec<Arc<Object>>, NotEnough> {
        self.ring.lock().victims(wanted, eviction_class)
    }

    /// Evicts `victim` if it is still the current object of its key, and returns whether it was.
    pub(crate) fn evict_one(&self, victim: &Arc<Object>) -> bool {
        let removed = self.remove(victim, Change::Evicted);
        if removed {
            self.ring.lock().count_eviction(victim);
        }
        removed
    }

    /// Visits the objects on nodes within `scope` in `order`, while `visit` returns `true`.
    pub(crate) fn visit_coldest(
        &self,
        scope: Scope<'_>,
        order: Order,
        visit: impl FnMut(&Arc<Object>) -> bool,
    ) {
        self.ring.lock().visit_coldest(scope, order, visit);
    }

    /// Queues and counts the extent with a stored key again, after its owners or its rank have changed.
    pub fn reindex(&self, key: &[u8]) {
        if let Some(object) = self.peek(key) {
            self.ring.lock().reindex(&object);
        }
    }

    /// Makes a page the next to be evicted, until it is used again. Of several such pages the newest
    /// goes first, because a loop needs it last.
    pub fn reject(&self, page: &Arc<Object>) {
        self.ring.lock().reject(page);
    }

    /// Returns the stamp of the last use of the least recently used `bytes` within `scope` that a
    /// page may displace, or `None` if there are fewer.
    pub fn oldest_use(&self, scope: Scope<'_>, bytes: u64) -> Option<u64> {
        self.ring.lock().oldest_use(scope, bytes)
    }

    /// Like [`Self::oldest_use`], but ignores rejected pages.
    pub fn oldest_accepted_use(&self, scope: Scope<'_>, bytes: u64) -> Option<u64> {
        self.ring.lock().oldest_accepted_use(scope, bytes)
    }

    pub(crate) fn retention(&self) -> Arc<Retention> {
        self.retention.read().clone()
    }

    /// Changes the retention settings. If that changes which keys are kept, it visits every object.
    pub fn change_retention(&self, change: impl FnOnce(&mut Retention)) {
        let mut ring = self.ring.lock();
        let before = self.retention();
        let mut after = Retention::clone(&before);
        change(&mut after);
        if after != *before {
            let moves = !after.keeps_same_as(&before);
            let after = Arc::new(after);
            *self.retention.write() = after.clone();
            ring.set_retention(after, moves);
        }
    }

    /// Returns the size of the objects on nodes that are never evicted.
    pub(crate) fn kept(&self) -> KeptUsage {
        self.ring.lock().kept
    }

    /// Returns how often pinned bytes have been lost with their chunks.
    pub(crate) fn pinned_losses(&self) -> u64 {
        self.ring.lock().pinned_losses
    }

    /// Returns the number of chunks that small values have in the classes of `level`.
    pub(crate) fn small_chunks(&self, level: u8) -> u64 {
        self.ring.lock().small_chunks[usize::from(level)]
    }

    /// Returns the size of the largest chunk of an object that is never evicted.
    pub(crate) fn largest_kept_chunk(&self) -> u64 {
        self.ring.lock().kept_chunks.largest()
    }

    /// Replaces the set of prefixes whose usage is tracked.
    pub(crate) fn set_tenants<T>(&self, tenants: &PerTenant<T>) {
        self.ring.lock().set_tenants(tenants);
    }

    /// Removes and returns up to `limit` expired objects for which `can_remove` returns `true`.
    pub(crate) fn expire(
        &self,
        now_ms: u64,
        limit: usize,
        can_remove: impl Fn(&Object) -> bool,
    ) -> Vec<Arc<Object>> {
        let expired = self.ring.lock().expired(now_ms, limit);
        expired
            .into_iter()
            .filter(|object| can_remove(object) && self.remove(object, Change::Expired))
            .collect()
    }

    /// Returns the interval at which a background task should visit all objects.
    pub fn sweep_interval(&self) -> Duration {
        Duration::from_secs(1 + (self.count() / SWEPT_PER_SECOND) as u64)
    }

    /// Returns the number of objects.
    pub fn count(&self) -> usize {
        self.ring.lock().len()
    }

    /// Returns a tenant's usage, or the total usage if `prefix` is empty.
    pub fn tally(&self, prefix: &Prefix) -> Tally {
        self.ring.lock().tally(prefix)
    }

    /// Returns the number of unexpired keys in a namespace.
    pub(crate) fn count_live(&self, keys: &Namespace, now_ms: u64) -> u64 {
        let ring = self.ring.lock();
        let all = ring.tally(&keys.prefix).keys_in(keys.database);
        all - ring.count_expired(keys, now_ms)
    }

    /// Returns up to `count` objects starting at slot `from`, and the next slot, or `None` at the
    /// end. A non-empty `prefix` restricts the walk to that tenant.
    ///
    /// A full walk visits every key that existed throughout it, because a new object takes over the
    /// slot of the one it replaces.
    pub fn walk(
        &self,
        prefix: &Prefix,
        from: usize,
        count: usize,
    ) -> (Vec<Arc<Object>>, Option<usize>) {
        self.ring.lock().walk(prefix, from, count)
    }

    /// Runs one short step of `listing`.
    pub(crate) fn advance(&self, listing: &mut Listing, now_ms: u64) {
        let mut ring = self.ring.lock();
        ring.advance(listing, now_ms);
        // The caller locks again at once, which could starve changes.
        MutexGuard::unlock_fair(ring);
    }

    /// Returns the number of slots, including free ones.
    pub(crate) fn slots(&self) -> usize {
        self.ring.lock().slots()
    }

    /// Walks all objects like [`Self::walk`], but returns weak references, so that a slow caller
    /// does not keep evicted objects in memory.
    pub fn walk_weak(&self, from: usize, count: usize) -> (Vec<Weak<Object>>, Option<usize>) {
        let (objects, next) = self.walk(&Prefix::default(), from, count);
        let objects = objects.iter().map(Arc::downgrade).collect();
        (objects, next)
    }

    /// Calls `act` on every object, in batches. Objects can be inserted and removed concurrently.
    pub fn for_each(&self, mut act: impl FnMut(Arc<Object>)) {
        const BATCH: usize = 1_000;
        let mut from = Some(0);
        while let Some(slot) = from {
            let (objects, next) = self.walk(&Prefix::default(), slot, BATCH);
            objects.into_iter().for_each(&mut act);
            from = next;
        }
    }
}

/// Withdraws the backup of `object` from the log, if it has one.
fn withdraw(object: &Object) {
    if let Some(backup) = object.residence.backup() {
        backup.withdraw(object.key(), object.version());
    }
}

#[cfg(test)]
mod tests {
    use infinicache_wire::MemberId;

    use super::*;
    use crate::metadata::catalog::shortfall::Shortfall;

    #[test]
    fn watch_detects_every_kind_of_change() {
        let catalog = Catalog::default();
        let object = |expires_at| fixture::object("key", 10, (1, 2), expires_at);
        let is_changed = |change: &dyn Fn()| {
            let watched = catalog.watch(b"key", 50);
            assert!(!watched.is_changed(50));
            change();
            watched.is_changed(50)
        };
        let first = object(Some(100));
        assert!(is_changed(&|| drop(catalog.insert(first.clone()))));
        assert!(catalog.watch(b"key", 50).is_changed(100));
        assert!(is_changed(&|| catalog.set_expiry(&first, None)));
        assert!(is_changed(&|| drop(catalog.insert(object(Some(20))))));
        let expire = || assert_eq!(catalog.expire(50, 10, |_| true).len(), 1);
        assert!(!is_changed(&expire), "the value expired before the watch");
        let last = object(None);
        assert!(is_changed(&|| drop(catalog.insert(last.clone()))));
        assert!(is_changed(&|| assert!(
            catalog.remove(&last, Change::Flushed)
        )));
        assert!(!is_changed(&|| assert!(
            !catalog.remove(&last, Change::Deleted)
        )));
    }

    #[test]
    fn weak_walk_does_not_keep_evicted_objects_alive() {
        let catalog = Catalog::default();
        catalog.insert(fixture::object("key", 10, (1, 2), None));
        let (surveyed, end) = catalog.walk_weak(0, 10);
        assert_eq!((surveyed.len(), end), (1, None));
        assert!(surveyed[0].upgrade().is_some());
        let shortfall = Shortfall::new([(MemberId(0), 1)]);
        let wanted = Wanted {
            level: 0,
            order: Order::default(),
            now: shortfall.clone(),
            in_all: shortfall.clone(),
            at_best: shortfall,
        };
        let evicted = catalog.victims(&wanted, |_| EvictionClass::Now);
        assert_eq!(
            evicted.map(|objects| catalog.evict_one(&objects[0])),
            Ok(true)
        );
        assert!(surveyed[0].upgrade().is_none());
    }
}
