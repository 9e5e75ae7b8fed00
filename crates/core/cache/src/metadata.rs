//! The leader's record of all objects, and the structures that order changes to them.
//!
//! - [`catalog`]: the objects, indexed by key and by last use;
//! - [`key_locks`]: serializes changes to a key;
//! - [`promise`]: stops changes that their front has given up on;
//! - [`key_changes`]: notifies watchers and listeners of changes;
//! - [`key_leases`]: lets fronts read keys without asking;
//! - [`extent_list`] and [`extents`]: values whose bytes are in several objects, or are shared;
//! - [`uploads`]: what unfinished multipart uploads may evict;
//! - [`origin_record`] and [`origin_records`]: the objects of origins, which are stored in pages;
//! - [`written`], [`written_label`] and `cached_ranges`: those that are also in the extents of a write;
//! - [`models`]: the names and sizes of mirrored models;
//! - [`backlog`]: the writes that origins do not have yet;
//! - [`probation`] and [`recent_writes`]: decide which pages and written extents stay;
//! - [`tombstones`]: deleted values that a new leader could still recover;
//! - [`read_leases`]: keeps objects alive during remote reads;
//! - [`quotas`]: size limits for tenants, policies and the whole cache;
//! - [`removals`]: the newest versions that were removed.

pub(crate) mod backlog;
mod cached_ranges;
pub(crate) mod catalog;
pub(crate) mod extent_list;
pub(crate) mod extents;
pub mod key_changes;
pub(crate) mod key_leases;
pub(crate) mod key_locks;
pub(crate) mod models;
pub(crate) mod origin_record;
pub(crate) mod origin_records;
pub(crate) mod probation;
pub(crate) mod promise;
pub(crate) mod quotas;
pub(crate) mod read_leases;
pub(crate) mod recent_writes;
pub(crate) mod removals;
pub(crate) mod tombstones;
pub(crate) mod uploads;
pub(crate) mod written;
pub(crate) mod written_label;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::{fail_point, random};
use infinicache_pool::PoolClock;
use infinicache_tiers::Log;
use infinicache_wire::{Attributes, Version, attributes::ETAG, hidden_database::PINS_KEY};
use parking_lot::Mutex;

use self::{
    backlog::{
        Backlog, Backlogs, VANISHED,
        queue::{Entry, Queue, State},
    },
    catalog::{Catalog, Object, ObjectRef, Tally, retention::is_pin_list},
    extents::Extents,
    key_locks::{HeldKeys, KeyLocks},
    models::Models,
    origin_record::OriginRecord,
    origin_records::OriginRecords,
    probation::Probation,
    quotas::{QuotaOwner, Quotas},
    read_leases::ReadLeases,
    recent_writes::RecentWrites,
    tombstones::Tombstones,
    uploads::Uploads,
    written::WritePath,
};
use crate::{
    keys::backlog_key::EntryKey,
    keys::{
        database::Database,
        namespace::Namespace,
        tenant::{PerTenant, Prefix},
    },
    origin_attributes,
    origin_source::{self, OriginSource},
    policies::Policies,
};

/// The number of slots scanned per acquisition of the ring lock, which blocks all changes.
const SCAN_BATCH: usize = 1_000;

/// The object metadata of one leader term.
pub(crate) struct Metadata {
    clock: PoolClock,
    pub(crate) catalog: Catalog,
    pub(crate) key_locks: KeyLocks,
    pub(crate) extents: Arc<Extents>,
    pub(crate) uploads: Uploads,
    pub(crate) backlogs: Backlogs,
    pub(crate) origin_records: OriginRecords,
    pub(crate) models: Models,
    /// The version of the list of pins that the catalog follows.
    pub(crate) applied_pins: Mutex<Option<Version>>,
    /// The number of pinned objects that were written to their origin without being cached whole.
    pub(crate) uncached_pinned_writes: AtomicU64,
    /// Held while a request visits all objects, so that such requests take at most one core.
    pub(crate) survey: Arc<tokio::sync::Mutex<()>>,
    pub(crate) probation: Probation,
    pub(crate) recent_writes: RecentWrites,
    /// The limit on the bytes of the chunks that are never evicted.
    pub(crate) max_kept_footprint: AtomicU64,
    pub(crate) tombstones: Arc<Tombstones>,
    pub(crate) read_leases: ReadLeases,
    pub(crate) quotas: Quotas,
    pub(crate) policies: Arc<Policies>,
    /// The log of the backing store, if there is one.
    pub(crate) log: Option<Arc<Log>>,
}

/// A tenant's usage and quota.
#[derive(Clone, Debug)]
pub struct TenantUsage {
    /// The tenant's key prefix.
    pub prefix: Prefix,
    /// The tenant's keys and bytes.
    pub tally: Tally,
    /// The limit on the tenant's value bytes, if any.
    pub quota: Option<u64>,
}

impl Metadata {
    /// Creates empty metadata. Objects expire according to `clock`.
    pub(crate) fn new(
        clock: PoolClock,
        tombstones: Arc<Tombstones>,
        policies: Arc<Policies>,
        log: Option<Arc<Log>>,
    ) -> Self {
        Self {
            clock,
            catalog: Catalog::default(),
            key_locks: KeyLocks::default(),
            extents: Arc::default(),
            uploads: Uploads::default(),
            backlogs: Backlogs::new(&policies.write_back),
            origin_records: OriginRecords::default(),
            models: Models::default(),
            applied_pins: Mutex::default(),
            uncached_pinned_writes: AtomicU64::new(0),
            survey: Arc::default(),
            probation: Probation::default(),
            recent_writes: RecentWrites::default(),
            max_kept_footprint: AtomicU64::new(u64::MAX),
            tombstones,
            read_leases: ReadLeases::default(),
            quotas: Quotas::default(),
            policies,
            log,
        }
    }

    /// Returns the pool's time in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.unix_ms()
    }

    /// Returns the pool's time as a `SystemTime`, which policies use.
    pub(crate) fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.now_ms())
    }

    /// Returns the expiry time that the policy gives a value of `key` stored now without a TTL.
    pub(crate) fn default_expiry(&self, key: &[u8]) -> Option<u64> {
        let ttl = self.policies.of(key, |policy| policy.ttl);
        let ttl = ttl.filter(|_| !Database::is_internal(key) && !is_pin_list(key))?;
        Some(self.now_ms().saturating_add(ttl.as_millis() as u64))
    }

    /// Returns how long an object's backup is overdue, or `None` if no backup is due.
    pub(crate) fn backup_lag(&self, object: &Object) -> Option<Duration> {
        self.log
            .as_ref()
            .filter(|_| !object.residence.is_backed_up() && self.catalog.may_back_up(object))?;
        let after = self.policies.backup_after(object.key());
        self.age(object).checked_sub(after)
    }

    /// Returns the time since an object's value was committed.
    pub(crate) fn age(&self, object: &Object) -> Duration {
        let committed_ms = object.version().counter / 1000;
        Duration::from_millis(self.now_ms().saturating_sub(committed_ms))
    }

    /// Returns whether an object has neither expired nor been flushed.
    pub(crate) fn is_live(&self, object: &Object) -> bool {
        !object.expiration().is_expired(self.now_ms()) && !self.catalog.is_flushed(object)
    }

    /// Replaces the set of tenants and their quotas.
    pub(crate) fn set_tenants(&self, tenants: PerTenant<Option<u64>>) {
        self.quotas.set(QuotaOwner::Tenant, tenants, |all| {
            self.catalog.set_tenants(&all);
        });
    }

    /// Replaces the set of policy prefixes whose usage is tracked, and their quotas.
    pub(crate) fn set_policy_quotas(&self, quotas: PerTenant<Option<u64>>) {
        self.quotas.set(QuotaOwner::Policy, quotas, |all| {
            self.catalog.set_tenants(&all);
        });
    }

    /// Returns whether another `bytes` that are never evicted would fit after the loss of nodes.
    pub(crate) fn may_keep(&self, bytes: u64) -> bool {
        let footprint = self.catalog.kept().footprint.saturating_add(bytes);
        footprint <= self.max_kept_footprint.load(Relaxed)
    }

    /// Returns whether `object` has bytes of an origin, and the leader has yet to read its predecessor's pins.
    pub(crate) fn may_be_pinned(&self, object: &Object) -> bool {
        object.has_origin_bytes() && self.has_unread_pins()
    }

    /// Returns whether a stored key is pinned, or the leader has yet to read its predecessor's pins.
    pub(crate) fn is_or_may_be_pinned(&self, key: &[u8]) -> bool {
        self.has_unread_pins() || self.catalog.retention().is_pinned(key)
    }

    /// Returns whether the leader has yet to read its predecessor's pins.
    pub(crate) fn has_unread_pins(&self) -> bool {
        self.catalog.retention().pinned.is_none()
            && self
                .peek(&Database::UPLOADS.encode(PINS_KEY.as_bytes()))
                .is_some()
    }

    /// Returns the usage and quota of each tenant.
    pub(crate) fn tenants(&self) -> Vec<TenantUsage> {
        let usage = |(prefix, quota): (Prefix, Option<u64>)| TenantUsage {
            tally: self.catalog.tally(&prefix),
            prefix,
            quota,
        };
        self.quotas.all().into_iter().map(usage).collect()
    }

    /// Returns the stored keys of the extents that no value needs any more.
    pub(crate) fn take_unused_extents(&self) -> Vec<Bytes> {
        // While a head has a tombstone, the next leader may still find it and need its extents.
        self.extents.take_unused(|key| self.tombstones.has(key))
    }

    /// Rebuilds the records of the pages among `objects`, given as stored keys and lengths.
    pub(crate) fn recover_pages<'a>(&self, objects: impl Iterator<Item = (&'a [u8], u64)>) {
        self.origin_records
            .recover(objects, |key| self.default_expiry(key));
    }

    /// Returns whether older versions of `key` may still be on the nodes. Recovery would find one
    /// of them if the current value were dropped.
    pub(crate) fn may_hide_older_versions(&self, key: &[u8]) -> bool {
        self.key_locks.is_locked(key) || self.tombstones.has(key)
    }

    /// Returns the value of a key and marks it as used. It stays readable while the reference is
    /// held.
    pub(crate) fn find(&self, key: &[u8]) -> Option<ObjectRef> {
        self.catalog.get(key, || self.now_ms()).map(ObjectRef)
    }

    /// Returns the value of a key. Does not count as an access for eviction.
    pub(crate) fn peek(&self, key: &[u8]) -> Option<ObjectRef> {
        let found = self.catalog.peek(key);
        found.filter(|object| self.is_live(object)).map(ObjectRef)
    }

    /// Returns the origin of a stored key and its name there, if that origin accepts writes.
    pub(crate) fn writable_origin<'a>(&self, key: &'a [u8]) -> Option<(OriginSource, &'a [u8])> {
        self.policies
            .origin(key)
            .filter(|it| it.0.origin().supports_writes())
    }

    /// Returns the backlog that takes the writes of a stored key, if they are written back.
    pub(crate) fn backlog_for_writes(&self, key: &[u8]) -> Option<Arc<Backlog>> {
        let backlog = self.backlogs.of(key).filter(|it| it.options.is_some())?;
        self.writable_origin(key)?;
        (!self.policies.has_ended(key, || self.now())).then_some(backlog)
    }

    /// Returns the head of an entry, unless only its name is left.
    pub(crate) fn entry_object(&self, key: &EntryKey) -> Option<Arc<Object>> {
        let object = self.catalog.peek(&key.encode());
        object.filter(|it| it.size() == key.size && it.attributes().is_some())
    }

    /// Returns whether `object` is an entry or cursor of a backlog, or an extent that an entry lists.
    pub(crate) fn is_unflushed(&self, object: &Object) -> bool {
        let heads = object.as_extent().map(|it| it.heads::<Object>());
        // By its key, because the head of a list is dead for a moment while it is rewritten.
        let is_entry =
            |head: &Arc<Object>| head.is_in_backlog() && self.catalog.peek(head.key()).is_some();
        (object.is_in_backlog() || heads.iter().flatten().flatten().any(is_entry))
            && !fail_point("backlog_is_kept")
    }

    /// Returns the entry that readers get for the key of its `latest` one, or `None` for the origin's.
    ///
    /// An unacknowledged entry without content was lost or given up. The flusher drops it only at its
    /// next tick, and until then it must not hide an acknowledged version.
    pub(crate) fn visible_entry<'a>(
        &self,
        queue: &'a Queue,
        latest: &'a Entry,
    ) -> Option<&'a Entry> {
        let is_visible = |entry: &Entry| match entry.state {
            State::Abandoned => false,
            State::Lost => true,
            _ if entry.is_released => false,
            _ => !entry.is_through || self.entry_object(&entry.key).is_some(),
        };
        if is_visible(latest) {
            return Some(latest);
        }
        queue
            .entries()
            .rfind(|entry| entry.key.owner == latest.key.owner && is_visible(entry))
    }

    /// Returns what readers get for `entry`. The caller must have locked its queue.
    pub(crate) fn entry_value(&self, entry: &Entry) -> Option<ObjectRef> {
        let has_value = !entry.key.is_delete && entry.state != State::Lost;
        self.entry_object(&entry.key)
            .filter(|_| has_value)
            .map(ObjectRef)
    }

    /// Returns what the last unflushed write or delete has made of a stored key, if it has one.
    ///
    /// # Errors
    ///
    /// Fails if the head of that write has just vanished. The origin may have it, or still get it, so the key must
    /// not appear deleted.
    pub(crate) fn read_unflushed(&self, key: &[u8]) -> Result<Option<Option<ObjectRef>>, Error> {
        let backlog = self.backlogs.of(key);
        let Some(backlog) = backlog.filter(|_| !fail_point("reads_see_the_backlog")) else {
            return Ok(None);
        };
        let queue = backlog.queue();
        let latest = queue.latest(key);
        let Some(entry) = latest.and_then(|latest| self.visible_entry(&queue, latest)) else {
            return Ok(None);
        };
        let value = self.entry_value(entry);
        if value.is_none() && !entry.is_absent() && !fail_point("vanished_write_is_not_absent") {
            return Err(Error::Unreachable(VANISHED.into()));
        }
        Ok(Some(value))
    }

    /// Like [`Self::read_unflushed`], for callers to which no value only means that nothing is cached.
    pub(crate) fn unflushed(&self, key: &[u8]) -> Option<Option<ObjectRef>> {
        self.read_unflushed(key).unwrap_or(Some(None))
    }

    /// Like [`Self::peek`], but prefers an unflushed write.
    pub(crate) fn peek_written(&self, key: &[u8]) -> Option<ObjectRef> {
        self.unflushed(key).unwrap_or_else(|| self.peek(key))
    }

    /// Remembers beyond the life of `origin` that it was written through a write-back bucket.
    pub(crate) fn remember_write(&self, origin: &OriginRecord) {
        if let Some(written) = &origin.written
            && let Some(etag) = origin_source::etag(&origin.record)
            && self.backlogs.of(&origin.key).is_some()
        {
            self.backlogs
                .flushed
                .record(&origin.key, etag, written.path.clone());
        }
    }

    /// Gives the `attributes` that an origin lists for a stored key the ETag that their writer got.
    pub(crate) fn as_written(&self, key: &[u8], attributes: Attributes) -> Attributes {
        let etag = attributes.get(ETAG).unwrap_or_default();
        match self.backlogs.flushed.path(key, etag) {
            Some(WritePath::Back(etag)) => origin_attributes::with_writers_etag(&etag, &attributes),
            Some(WritePath::Through) | None => attributes,
        }
    }

    /// Waits until a multi-key change that includes `key` has finished, so that it appears atomic.
    /// Does not wait if `key` is among the caller's own `held` locks.
    pub(crate) async fn wait_for_atomic_change(&self, key: &[u8], held: &HeldKeys) {
        let locks = &self.key_locks;
        if locks.generation().is_none() && !held.contains(key) && locks.is_locked(key) {
            drop(locks.lock(key).await);
        }
    }

    /// Waits until the backing store's log has no stale entry for `key`. Until then, a new leader
    /// could revert to that entry.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if the store does not respond.
    pub(crate) async fn until_logged(&self, key: &[u8]) -> Result<(), Error> {
        match &self.log {
            Some(log) if !log.is_settled(key) => Box::pin(log.until_settled(key)).await,
            _ => Ok(()),
        }
    }

    /// Waits for the log and for the holders of leases, before a change to the locked `key`.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] if the store does not respond. Rejecting the change up front keeps
    /// its outcome certain and the current value readable.
    pub(crate) async fn admit_change(&self, key: &[u8]) -> Result<(), Error> {
        self.catalog.key_leases().revoke(key).await;
        let Some(log) = &self.log else { return Ok(()) };
        let is_logged = self
            .catalog
            .peek(key)
            .is_some_and(|it| it.residence.backup().is_some());
        if is_logged && log.is_stalled() || self.until_logged(key).await.is_err() {
            return Err(Error::Unreachable(
                "the backing store is not responding; the key is unchanged".into(),
            ));
        }
        Ok(())
    }

    /// Returns a consistent snapshot of the values of `keys`.
    pub(crate) async fn find_all(&self, keys: &[Bytes], held: &HeldKeys) -> Vec<Option<ObjectRef>> {
        let find = || keys.iter().map(|key| self.find(key)).collect();
        // Read without locks first. The result is consistent if no multi-key change overlapped it.
        let quiet = self.key_locks.generation();
        let found = find();
        if quiet.is_some() && self.key_locks.generation() == quiet {
            return found;
        }
        let _held = self.key_locks.lock_all(keys, held).await;
        find()
    }

    /// Returns a batch of live keys in a namespace, starting at `cursor`, and the next cursor,
    /// which is 0 at the end.
    ///
    /// A full iteration returns every key that existed throughout it at least once.
    pub(crate) fn scan(
        &self,
        namespace: &Namespace,
        cursor: u64,
        count: usize,
    ) -> (Vec<Bytes>, u64) {
        let now_ms = self.now_ms();
        let mut keys = Vec::new();
        let mut from = usize::try_from(cursor).unwrap_or(usize::MAX);
        // Bound the work: if most slots are empty, return few keys rather than take long.
        let mut left = count.saturating_mul(10);
        while keys.len() < count && left > 0 {
            let batch = (count - keys.len()).min(left).min(SCAN_BATCH);
            let (objects, next) = self.catalog.walk(&namespace.prefix, from, batch);
            let live = objects
                .iter()
                .filter(|it| !it.expiration().is_expired(now_ms) && !self.catalog.is_flushed(it))
                .filter_map(|object| namespace.decode(object.key()));
            keys.extend(live.map(Bytes::copy_from_slice));
            let Some(next) = next else {
                return (keys, 0);
            };
            (from, left) = (next, left - batch);
        }
        (keys, from as u64)
    }

    /// Returns a random live key. The distribution is not uniform.
    pub(crate) fn random_key(&self, namespace: &Namespace) -> Option<Bytes> {
        if self.catalog.count_live(namespace, self.now_ms()) == 0 {
            return None;
        }
        let slots = self.catalog.slots() as u64;
        let from = random::u64().unwrap_or(0).checked_rem(slots)?;
        self.next_key(namespace, from)
            .or_else(|| self.next_key(namespace, 0))
    }

    fn next_key(&self, namespace: &Namespace, mut cursor: u64) -> Option<Bytes> {
        loop {
            let (keys, next) = self.scan(namespace, cursor, SCAN_BATCH);
            if let Some(key) = keys.into_iter().next() {
                return Some(key);
            }
            if next == 0 {
                return None;
            }
            cursor = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{catalog::fixture::object, *};

    #[test]
    fn peek_does_not_count_as_an_access() {
        let metadata = Metadata::new(PoolClock::default(), Arc::default(), Arc::default(), None);
        let value = object("key", 10, (1, 2), None);
        metadata.catalog.insert(value.clone());
        let expired = object("expired", 10, (1, 2), Some(1));
        metadata.catalog.insert(expired);
        assert!(metadata.peek(b"key").is_some() && metadata.peek(b"expired").is_none());
        assert!(!value.reference_bit().is_set());
        metadata.find(b"key").unwrap();
        assert!(value.reference_bit().is_set());
    }

    #[test]
    fn debug_output_has_only_the_key_hash() {
        let named = format!("{:?}", object("secret", 10, (1, 2), None));
        assert!(named.contains("key_hash: 2bb80d537b1da3e3"), "{named}");
        assert!(!named.contains("secret"), "{named}");
    }
}
