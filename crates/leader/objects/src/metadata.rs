//! The leader's record of all objects, and the structures that order changes to them.
//!
//! - [`catalog`]: the objects, indexed by key and by last use;
//! - [`key_locks`]: serializes changes to a key;
//! - [`promise`]: stops changes that their front has given up on;
//! - [`key_changes`]: notifies watchers and listeners of changes;
//! - [`key_leases`]: lets fronts read keys without asking;
//! - [`uploads`]: what unfinished multipart uploads may evict;
//! - [`tombstones`]: deleted values that a new leader could still recover;
//! - [`read_leases`]: keeps objects alive during remote reads;
//! - [`quotas`]: size limits for tenants, policies and the whole cache;
//! - [`removals`]: the newest versions that were removed.

pub(crate) mod catalog;
pub mod key_changes;
pub(crate) mod key_leases;
pub(crate) mod key_locks;
pub(crate) mod promise;
pub(crate) mod quotas;
pub(crate) mod read_leases;
mod removals;
pub(crate) mod tombstones;
pub(crate) mod uploads;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::fail_point;
use infinicache_keys::{
    database::Database,
    role::{ObjectKey, Role},
};
use infinicache_pool::PoolClock;
use infinicache_store::Log;
use infinicache_wire::{Version, hidden_database::PINS_KEY};
use parking_lot::Mutex;

use self::{
    catalog::{Catalog, retention::UnrestorablePins},
    key_locks::KeyLocks,
    quotas::Quotas,
    read_leases::ReadLeases,
    tombstones::Tombstones,
    uploads::Uploads,
};
use crate::{
    capacity::promotions::Promotions,
    loss::Loss,
    object::{Extents, Object, ObjectRef},
    owner::Owners,
    policies::KeyPolicies,
};

/// The object metadata of one leader term.
pub(crate) struct Metadata {
    clock: PoolClock,
    pub(crate) catalog: Catalog,
    pub(crate) key_locks: KeyLocks,
    pub(crate) extents: Arc<Extents>,
    pub(crate) uploads: Uploads,
    /// The version of the list of pins that the catalog follows.
    pub(crate) applied_pins: Mutex<Option<Version>>,
    pub(crate) lost_pin_lists: AtomicU64,
    pub(crate) unrestorable_pins: Mutex<Arc<UnrestorablePins>>,
    pub(crate) promotions: Promotions,
    /// The limit on the bytes of the chunks that are never evicted.
    pub(crate) max_kept_footprint: AtomicU64,
    pub(crate) tombstones: Arc<Tombstones>,
    pub(crate) read_leases: ReadLeases,
    pub(crate) quotas: Quotas,
    pub(crate) policies: Arc<KeyPolicies>,
    pub(crate) owners: Owners,
    /// The log of the backing store, if there is one.
    pub(crate) log: Option<Arc<Log>>,
}

impl Metadata {
    /// Creates empty metadata. Objects expire according to `clock`.
    pub(crate) fn new(
        clock: PoolClock,
        tombstones: Arc<Tombstones>,
        policies: Arc<KeyPolicies>,
        owners: Owners,
        log: Option<Arc<Log>>,
    ) -> Self {
        Self {
            clock,
            catalog: Catalog::default(),
            key_locks: KeyLocks::default(),
            extents: Arc::default(),
            uploads: Uploads::default(),
            applied_pins: Mutex::default(),
            lost_pin_lists: AtomicU64::new(0),
            unrestorable_pins: Mutex::default(),
            promotions: Promotions::default(),
            max_kept_footprint: AtomicU64::new(u64::MAX),
            tombstones,
            read_leases: ReadLeases::default(),
            quotas: Quotas::default(),
            policies,
            owners,
            log,
        }
    }

    /// Returns the pool's time in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.unix_ms()
    }

    /// Returns the expiry time that the policy gives a value of `key` stored now without a TTL.
    pub(crate) fn default_expiry(&self, key: ObjectKey<'_>) -> Option<u64> {
        // A mirror limits the age of its responses itself, and needs old ones while its upstream is down.
        let is_of_mirror = Database::of(key.bytes) == Database::MIRRORS;
        if key.role.is_internal() || key.role == Role::PinList || is_of_mirror {
            return None;
        }
        self.policies.default_expiry(key.bytes, || self.now_ms())
    }

    /// Derives the role of a stored key.
    pub(crate) fn classify<'a>(&self, key: &'a [u8]) -> ObjectKey<'a> {
        self.owners.classify(key)
    }

    /// Returns what the loss of `object` would cost.
    pub(crate) fn loss(&self, object: &Object) -> Loss {
        let retention = self.catalog.retention();
        let with_backup = |object: &Object| match retention.base_loss(object) {
            Loss::OnlyCopy if object.residence.is_backed_up() => Loss::BackedUp,
            Loss::NeverEvicted if object.residence.is_backed_up() => Loss::Pinned,
            loss => loss,
        };
        let own = with_backup(object);
        // An extent takes along every value that lists it. One whose head is still being written has no backup.
        let of_head = |head: &Option<Arc<Object>>| {
            head.as_deref().map_or(own.max(Loss::OnlyCopy), with_backup)
        };
        let loss = match object.heads().iter().map(of_head).max() {
            None => return own,
            Some(of_heads) if object.is_copy() => of_heads.max(own),
            Some(of_heads) => of_heads,
        };
        // The parts of a save are not in a backlog yet, but the save fails without them.
        let is_for_backlog =
            || object.is_journaled() && self.owners.promise(object.object_key()).is_some();
        if !loss.has_other_copy() && is_for_backlog() {
            return Loss::Unflushed;
        }
        loss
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
        // The counter of a version is the time of its commit in microseconds.
        let committed_ms = object.version().counter / 1000;
        Duration::from_millis(self.now_ms().saturating_sub(committed_ms))
    }

    /// Returns whether an object has neither expired nor been flushed.
    pub(crate) fn is_live(&self, object: &Object) -> bool {
        !object.expiration().is_expired(self.now_ms()) && !self.catalog.is_flushed(object)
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

    /// Returns the stored keys of the extents that no value needs any more.
    pub(crate) fn take_unused_extents(&self) -> Vec<Bytes> {
        // While a head has a tombstone, the next leader may still find it and need its extents.
        self.extents.take_unused(|key| self.tombstones.has(key))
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

    /// Returns whether `object` is in a journal, or is an extent that one lists.
    pub(crate) fn is_kept_by_journal(&self, object: &Object) -> bool {
        // By its key, because the head of a list is dead for a moment while it is rewritten.
        let is_entry = |head: &Arc<Object>| {
            head.role().is_journal() && self.catalog.peek(head.key()).is_some()
        };
        (object.role().is_journal() || object.heads().iter().flatten().any(is_entry))
            && !fail_point("journal_is_kept")
    }

    /// Waits until the backing store's log has no stale entry for `key`. Until then, a new leader
    /// could revert to that entry.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if the store does not respond.
    pub(crate) async fn until_logged(&self, key: &[u8]) -> Result<(), Error> {
        match &self.log {
            Some(log) if !log.is_settled(key) => log.until_settled(key).await,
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
                "the backing store is full or not responding; the key is unchanged".into(),
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::catalog::fixture::object;

    #[test]
    fn peek_does_not_count_as_an_access() {
        let metadata = Metadata::new(
            PoolClock::default(),
            Arc::default(),
            Arc::default(),
            Owners::default(),
            None,
        );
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
