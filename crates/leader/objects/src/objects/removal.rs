//! Removes objects on the cache's own initiative, and changes the order of their eviction.

use std::{sync::Arc, time::Duration};

use infinicache_engine::Error;
use infinicache_host::boxed;
use infinicache_pool::Member;

use super::Objects;
use crate::{
    metadata::{catalog::ring::recency::Scope, key_changes::Change},
    object::Object,
};

impl Objects {
    /// Removes `object` if it is still current, and deletes its chunks in the background. Returns whether it was.
    pub fn remove(&self, object: &Arc<Object>, change: Change, reason: &'static str) -> bool {
        let is_removed = self.shared.metadata.catalog.remove(object, change);
        if is_removed {
            self.shared.deletes.delete_in_background(object, reason);
        }
        is_removed
    }

    /// Removes an object on the cache's own initiative. Returns `false` if it is no longer current,
    /// is kept by a journal, or if its key is locked or has tombstones.
    pub fn discard(&self, object: &Arc<Object>, reason: &'static str) -> bool {
        self.shared.deletes.discard(object, reason)
    }

    /// Removes a backed-up object or an origin's head from its members, but keeps its key. Returns
    /// whether it did, which it does not while the key is locked.
    pub fn park(&self, object: &Arc<Object>) -> bool {
        self.shared.deletes.park(object)
    }

    /// Removes the parts of a completed upload and, as the last of `objects`, its record. The label
    /// of the new value keeps a new leader from recovering them.
    pub fn delete_consumed(&self, objects: Vec<Arc<Object>>) {
        self.shared.deletes.delete_consumed(objects);
    }

    /// Waits until no removed value of `key` can be recovered, from the nodes or the backing store.
    #[boxed]
    pub async fn until_cleared(&self, key: &[u8]) -> Result<(), Error> {
        self.shared.deletes.until_cleared(key).await
    }

    /// Evicts `object` out of turn, unless it must stay or needs a backup first. Returns whether it did.
    pub fn evict(&self, object: &Arc<Object>) -> bool {
        self.shared.writes.reservations.evict(object)
    }

    /// Removes `object` if too few of its chunks are left, or parks it if it has a backup.
    pub fn drop_if_lost(&self, object: &Arc<Object>) {
        self.shared.holders.drop_if_lost(object);
    }

    /// Returns the coldest values that would free `bytes` on `member` and can be demoted.
    pub fn coldest(&self, member: &Member, bytes: u64) -> Option<Vec<Arc<Object>>> {
        self.shared.writes.reservations.coldest(member, bytes)
    }

    /// Returns the time since a value was last evicted or parked for lack of space.
    pub fn since_last_eviction(&self) -> Option<Duration> {
        self.shared.writes.reservations.since_last_eviction()
    }

    /// Queues and counts the extent with a stored key again, after its owners or its rank have changed.
    pub fn reindex(&self, key: &[u8]) {
        self.shared.metadata.catalog.reindex(key);
    }

    /// Makes a page the next to be evicted, until it is used again. Of several such pages the newest
    /// goes first, because a loop needs it last.
    pub fn reject(&self, page: &Arc<Object>) {
        self.shared.metadata.catalog.reject(page);
    }

    /// Returns the stamp of the last use of the least recently used `bytes` within `scope` that a
    /// page may displace, or `None` if there are fewer.
    pub fn oldest_use(&self, scope: Scope<'_>, bytes: u64) -> Option<u64> {
        self.shared.metadata.catalog.oldest_use(scope, bytes)
    }

    /// Like [`Self::oldest_use`], but ignores rejected pages.
    pub fn oldest_accepted_use(&self, scope: Scope<'_>, bytes: u64) -> Option<u64> {
        self.shared
            .metadata
            .catalog
            .oldest_accepted_use(scope, bytes)
    }
}
