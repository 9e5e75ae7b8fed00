//! Which objects there are: the metadata that makes chunks into values.
//!
//! The [`Catalog`] answers three questions: what is the value of a key, which
//! objects are to be evicted, and which have expired. It moves no bytes and
//! waits for nothing; the caller that takes an object out of it deletes its chunks.
//! The log of the backing store hears of a change before any reader can see it.
//!
//! - [`object`]: one object, and how it outlives its key while it is read; [`expiration`]: when it
//!   expires; `reference_bit`: whether it was used; `residence`: whether it is outside the pool;
//! - `ring`: all objects by last use, by expiry and by tenant; `tally`: how much there is;
//! - [`flushes`]: which of them are gone for clients, but not deleted yet;
//! - [`victims`]: which of them are to be evicted, and [`shortfall`]: for how many bytes.

pub(crate) mod expiration;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod flushes;
pub(crate) mod object;
mod reference_bit;
mod residence;
mod ring;
pub(crate) mod shortfall;
mod tally;
pub(crate) mod victims;

use std::{
    hash::BuildHasher,
    sync::{Arc, Weak},
};

use dashmap::Entry;
use infinicache_host::{fail_point, hash::DashMap};
use parking_lot::{Mutex, MutexGuard};

use self::{
    flushes::{Flush, Flushes},
    object::ByKey,
    ring::Ring,
    victims::{EvictionClass, NotEnough, Wanted},
};
pub use self::{
    object::ObjectRef,
    tally::{KeyCount, Tally},
};
pub(crate) use self::{
    object::{ChunkReclaimer, Object},
    ring::Scope,
};
use super::{
    key_changes::{Change, KeyChanges, WatchedKey},
    removals::Removals,
};
use crate::keys::{
    namespace::KeySpace,
    tenant::{PerTenant, Prefix},
};

/// All objects of the pool.
#[derive(Debug)]
pub(crate) struct Catalog {
    /// A map rather than a set, because a set cannot replace an entry in one step.
    objects: DashMap<ByKey, ()>,
    ring: Mutex<Ring>,
    /// Shared with the ring.
    flushes: Arc<Flushes>,
    key_changes: KeyChanges,
    removals: Arc<Removals>,
}

impl Default for Catalog {
    fn default() -> Self {
        let ring = Ring::default();
        Self {
            objects: DashMap::default(),
            flushes: ring.flushes.clone(),
            ring: Mutex::new(ring),
            key_changes: KeyChanges::default(),
            removals: Arc::default(),
        }
    }
}

impl Catalog {
    /// Hides the objects that the result of `flush` covers, and calls `then`.
    ///
    /// No object enters or leaves while the two run, so a version that `flush` draws is higher than that
    /// of every object. Returns `None` without calling them if `prefix` is not empty and no tenant's.
    pub(crate) fn begin_flush<T>(
        &self,
        prefix: &Prefix,
        flush: impl FnOnce() -> Flush,
        then: impl FnOnce() -> T,
    ) -> Option<(Arc<Flush>, T)> {
        let mut ring = self.ring();
        let flush = Arc::new(ring.counts(prefix).then(flush)?);
        self.removals.remove(flush.version);
        ring.begin_flush(flush.clone());
        let result = then();
        drop(ring);
        let is_flushed = |key: &[u8]| self.peek(key).is_some_and(|it| self.is_flushed(&it));
        self.key_changes.change_watched(is_flushed);
        Some((flush, result))
    }

    /// Continues the flush of an earlier leader. Call it before any object is inserted.
    pub(crate) fn resume_flush(&self, flush: Flush) {
        self.removals.remove(flush.version);
        self.ring().begin_flush(Arc::new(flush));
    }

    /// Returns the flushes whose values are still being deleted.
    pub(crate) fn flushes(&self) -> Vec<Arc<Flush>> {
        self.flushes.all().clone()
    }

    /// Returns how many objects are flushed but not deleted.
    pub(crate) fn flushed(&self) -> u64 {
        self.ring().flushed
    }

    /// Forgets a flush, unless there are flushed objects.
    pub(crate) fn end_flush(&self, flush: &Arc<Flush>) {
        let ring = self.ring();
        if ring.flushed == 0 {
            let is_other = |other: &Arc<Flush>| !Arc::ptr_eq(other, flush);
            self.flushes.change(|all| all.retain(is_other));
        }
    }

    /// Returns whether `object` is neither internal nor flushed.
    pub(crate) fn is_visible(&self, object: &Object) -> bool {
        !object.is_internal() && !self.is_flushed(object)
    }

    /// Returns whether `object` only waits to be deleted after a flush.
    pub(crate) fn is_flushed(&self, object: &Object) -> bool {
        self.flushes.cover(object)
    }

    /// The latest values that are gone.
    pub(crate) fn removals(&self) -> &Arc<Removals> {
        &self.removals
    }

    /// Who wants to hear of changes.
    pub(crate) fn key_changes(&self) -> &KeyChanges {
        &self.key_changes
    }

    /// Watches a key: from now on it can be told whether it has changed.
    pub(crate) fn watch(&self, key: &[u8], now_ms: u64) -> WatchedKey {
        self.key_changes.watch(key, || {
            let object = self.peek(key).filter(|it| !self.is_flushed(it))?;
            let expires_at = object.expiration().at_ms();
            expires_at.filter(|&at| at > now_ms)
        })
    }

    /// The object of a key, which counts as used; an expired one is no object.
    ///
    /// Only one that may have expired is worth a look at the clock by which it does.
    pub(crate) fn get(&self, key: &[u8], now_ms: impl FnOnce() -> u64) -> Option<Arc<Object>> {
        let object = self.objects.get(key)?.key().0.clone();
        object.reference_bit().set();
        let is_expired =
            object.expiration().at_ms().is_some() && object.expiration().is_over(now_ms());
        (!is_expired && !self.is_flushed(&object)).then_some(object)
    }

    /// The object of a key, expired or not; it does not count as used.
    pub(crate) fn peek(&self, key: &[u8]) -> Option<Arc<Object>> {
        Some(self.objects.get(key)?.key().0.clone())
    }

    /// Makes room for so many more objects: a map that grows reads each key again.
    pub(crate) fn reserve(&self, objects: usize) {
        let (shards, hasher) = (self.objects.shards(), self.objects.hasher());
        for shard in shards {
            let share = objects.div_ceil(shards.len());
            shard
                .write()
                .reserve(share, |(key, _)| hasher.hash_one(key));
        }
    }

    /// Makes `object` the one of its key; returns the one that was.
    ///
    /// There is no moment at which the key has neither.
    pub(crate) fn insert(&self, object: Arc<Object>) -> Option<Arc<Object>> {
        self.ring().insert(&object);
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
            self.ring().take_place(&object, previous);
        }
        let change = Change::Stored {
            is_new: previous.as_ref().is_none_or(|it| self.is_flushed(it)),
            expires: object.expiration().at_ms().is_some(),
        };
        if !object.is_internal() {
            self.key_changes.changed(object.key(), change);
        }
        previous
    }

    /// Puts `moved`, which is the same value in another place, where `object` is; whether that still
    /// was the one of its key. The caller holds the key's lock. No client can tell.
    pub(crate) fn swap(&self, object: &Arc<Object>, moved: &Arc<Object>) -> bool {
        match self.objects.entry(ByKey(moved.clone())) {
            Entry::Occupied(entry) if Arc::ptr_eq(&entry.key().0, object) => {
                // No backup is recorded meanwhile.
                let is_logged = object.residence.backup().is_some();
                if let Some(copy) = object.residence.copy().filter(|_| is_logged) {
                    moved.residence.set_copy(copy);
                }
                let mut ring = self.ring();
                ring.insert(moved);
                ring.take_place(moved, object);
                entry.replace_entry(());
                true
            }
            _ => false,
        }
    }

    /// Does something if `object` is the one of its key, which it stays meanwhile; whether it is.
    pub(crate) fn while_current(&self, object: &Arc<Object>, act: impl FnOnce()) -> bool {
        let current = self.objects.get(object.key());
        let is_it = current
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(&it.key().0, object) && !self.is_flushed(object));
        (is_it || fail_point("backup_if_current"))
            .then(act)
            .is_some()
    }

    /// Takes `object` out, if it still is the one of its key.
    pub(crate) fn remove(&self, object: &Arc<Object>, why: Change) -> bool {
        if why != Change::Evicted {
            // Who finds no value knows by then that there was one.
            self.removals.remove(object.version());
        }
        let is_it = |candidate: &ByKey, (): &()| {
            let is_it = Arc::ptr_eq(&candidate.0, object);
            if is_it {
                withdraw(object);
            }
            is_it
        };
        let removed = self.objects.remove_if(object.key(), is_it).is_some();
        if removed {
            let is_visible = self.is_visible(object);
            self.ring().remove(object);
            if is_visible {
                self.key_changes.changed(object.key(), why);
            }
        }
        removed
    }

    /// Sets when `object` expires: never, if `None`.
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
        self.ring().set_expiry(object, at_ms);
        let expires = at_ms.is_some();
        self.key_changes
            .changed(object.key(), Change::Dated { expires });
    }

    /// The objects that have to go to make room; none if none have to.
    ///
    /// # Errors
    ///
    /// [`NotEnough`].
    pub(crate) fn victims(
        &self,
        wanted: &Wanted,
        eviction_class: impl Fn(&Arc<Object>) -> EvictionClass,
    ) -> Result<Vec<Arc<Object>>, NotEnough> {
        self.ring().victims(wanted, eviction_class)
    }

    /// Takes `victim` out to make room, if it still is the object of its key.
    pub(crate) fn evict_one(&self, victim: &Arc<Object>) -> bool {
        let removed = self.remove(victim, Change::Evicted);
        if removed {
            self.ring().count_eviction(victim);
        }
        removed
    }

    /// Visits the objects on nodes within `scope`, least recently used first, while `visit` returns `true`.
    pub(crate) fn visit_coldest(&self, scope: Scope<'_>, visit: impl FnMut(&Arc<Object>) -> bool) {
        self.ring().visit_coldest(scope, visit);
    }

    /// There are these tenants from now on, and no others: it is known what each of them has.
    pub(crate) fn set_tenants<T>(&self, tenants: &PerTenant<T>) {
        self.ring().set_tenants(tenants);
    }

    /// Whether the memory of `object` would be freed if it were taken out, and `others` who hold it
    /// let go.
    pub(crate) fn would_free(object: &Arc<Object>, others: usize) -> bool {
        // The map and the ring hold it once each.
        Arc::strong_count(object) <= 2 + others
    }

    /// Takes out up to `limit` objects that have expired and `may_go`.
    pub(crate) fn expire(
        &self,
        now_ms: u64,
        limit: usize,
        may_go: impl Fn(&Object) -> bool,
    ) -> Vec<Arc<Object>> {
        let expired = self.ring().expired(now_ms, limit);
        expired
            .into_iter()
            .filter(|object| may_go(object) && self.remove(object, Change::Expired))
            .collect()
    }

    /// How many objects there are.
    pub(crate) fn len(&self) -> usize {
        self.ring().len()
    }

    /// How much a tenant has; without a prefix, how much there is.
    pub(crate) fn tally(&self, prefix: &Prefix) -> Tally {
        self.ring().tally(prefix)
    }

    /// How many keys there are that have not expired.
    pub(crate) fn live(&self, keys: &KeySpace, now_ms: u64) -> u64 {
        let ring = self.ring();
        let all = ring.tally(&keys.prefix).databases[usize::from(keys.database.number())].keys;
        all - ring.overdue(keys, now_ms)
    }

    /// Some objects, of a tenant if there is a prefix, beginning at slot `from`; and the slot to go on from, unless that was all.
    ///
    /// Who goes on until that was all meets each key that has had a value all the time: what
    /// replaces an object takes its slot.
    pub(crate) fn walk(
        &self,
        prefix: &Prefix,
        from: usize,
        count: usize,
    ) -> (Vec<Arc<Object>>, Option<usize>) {
        self.ring().walk(prefix, from, count)
    }

    /// How many slots there are; some may be free.
    pub(crate) fn slots(&self) -> usize {
        self.ring().slots()
    }

    /// The same, for those who take their time: what is evicted meanwhile frees its memory.
    pub(crate) fn survey(&self, from: usize, count: usize) -> (Vec<Weak<Object>>, Option<usize>) {
        let (objects, next) = self.walk(&Prefix::default(), from, count);
        let objects = objects.iter().map(Arc::downgrade).collect();
        (objects, next)
    }

    /// Does something with every object, some at a time: they come and go meanwhile.
    pub(crate) fn for_each(&self, mut act: impl FnMut(Arc<Object>)) {
        const SOME: usize = 1_000;
        let mut from = Some(0);
        while let Some(slot) = from {
            let (objects, next) = self.walk(&Prefix::default(), slot, SOME);
            objects.into_iter().for_each(&mut act);
            from = next;
        }
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock()
    }
}

/// Records that `object` is not the value of its key any more, if the log says that it is.
fn withdraw(object: &Object) {
    if let Some(backup) = object.residence.backup() {
        backup.withdraw(object.key(), object.version());
    }
}

#[cfg(test)]
mod tests {
    use infinicache_wire::MemberId;

    use super::{shortfall::Shortfall, *};

    #[test]
    fn a_watched_key_has_changed_whatever_becomes_of_its_value() {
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
        assert!(!is_changed(&expire), "it had expired before");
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
    fn what_is_evicted_while_it_is_surveyed_frees_its_memory() {
        let catalog = Catalog::default();
        catalog.insert(fixture::object("key", 10, (1, 2), None));
        let (surveyed, end) = catalog.survey(0, 10);
        assert_eq!((surveyed.len(), end), (1, None));
        assert!(surveyed[0].upgrade().is_some());
        let lacking = Shortfall::new([(MemberId(0), 1)]);
        let wanted = Wanted {
            level: 0,
            now: lacking.clone(),
            in_all: lacking.clone(),
            at_best: lacking,
        };
        let evicted = catalog.victims(&wanted, |_| EvictionClass::Now);
        assert_eq!(
            evicted.map(|objects| catalog.evict_one(&objects[0])),
            Ok(true)
        );
        assert!(surveyed[0].upgrade().is_none());
    }
}
