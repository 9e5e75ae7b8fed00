//! Finds values by key, and lists keys.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_engine::{Error, Holders};
use infinicache_host::{boxed, random};
use infinicache_keys::{namespace::Namespace, role::ObjectKey};
use infinicache_wire::{
    NodeClass,
    control::Located,
    listing::{ListPage, ListRequest},
    token::Permission,
};

use super::Objects;
use crate::{
    metadata::{
        catalog::{listing::Listing, retention::Retention},
        key_changes::WatchedKey,
    },
    object::{Object, ObjectRef},
};

/// The number of slots scanned per acquisition of the ring lock, which blocks all changes.
const SCAN_BATCH: usize = 1_000;

impl Objects {
    /// Returns the value of a key and marks it as used. It stays readable while the reference is
    /// held.
    pub fn find(&self, key: &[u8]) -> Option<ObjectRef> {
        self.shared.metadata.find(key)
    }

    /// Counts a client's read of `bytes` of `object` toward its return to memory.
    pub fn record_read(&self, object: &Arc<Object>, bytes: u64) {
        self.shared.metadata.promotions.record_read(object, bytes);
    }

    /// Returns the value of a key. Does not count as an access for eviction.
    pub fn peek(&self, key: &[u8]) -> Option<ObjectRef> {
        self.shared.metadata.peek(key)
    }

    /// Returns the pool's time in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        self.shared.metadata.now_ms()
    }

    /// Returns the time since an object's value was committed.
    pub fn age(&self, object: &Object) -> Duration {
        self.shared.metadata.age(object)
    }

    /// Waits until the backing store's log has no stale entry for `key`. Until then, a new leader
    /// could revert to that entry.
    pub async fn until_logged(&self, key: &[u8]) -> Result<(), Error> {
        self.shared.metadata.until_logged(key).await
    }

    /// Returns the object of a key, even if it expired or was flushed. Does not mark it as used.
    pub fn stored(&self, key: &[u8]) -> Option<Arc<Object>> {
        self.catalog().peek(key)
    }

    /// Waits until a multi-key change that includes `key` has finished, so that it appears atomic.
    /// Does not wait if `key` is among this handle's locks.
    pub async fn wait_for_atomic_change(&self, key: &[u8]) {
        let locks = &self.shared.metadata.key_locks;
        if locks.generation().is_none() && !self.held.contains(key) && locks.is_locked(key) {
            drop(locks.lock(key).await);
        }
    }

    /// Returns a consistent snapshot of the values of `keys`.
    pub async fn find_all(&self, keys: &[Bytes]) -> Vec<Option<ObjectRef>> {
        let find = || keys.iter().map(|key| self.find(key)).collect();
        let locks = &self.shared.metadata.key_locks;
        // Read without locks first. The result is consistent if no multi-key change overlapped it.
        let quiet = locks.generation();
        let found = find();
        if quiet.is_some() && locks.generation() == quiet {
            return found;
        }
        let _held = locks.lock_all(keys, &self.held).await;
        find()
    }

    /// Returns a batch of live keys in a namespace, starting at `cursor`, and the next cursor,
    /// which is 0 at the end.
    ///
    /// A full iteration returns every key that existed throughout it at least once.
    pub fn scan(&self, namespace: &Namespace, cursor: u64, count: usize) -> (Vec<Bytes>, u64) {
        let now_ms = self.now_ms();
        let mut keys = Vec::new();
        let mut from = usize::try_from(cursor).unwrap_or(usize::MAX);
        // Bound the work: if most slots are empty, return few keys rather than take long.
        let mut left = count.saturating_mul(10);
        while keys.len() < count && left > 0 {
            let batch = (count - keys.len()).min(left).min(SCAN_BATCH);
            let (objects, next) = self.catalog().walk(&namespace.prefix, from, batch);
            let live = objects
                .iter()
                .filter(|it| !it.expiration().is_expired(now_ms) && !self.catalog().is_flushed(it))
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
    pub fn random_key(&self, namespace: &Namespace) -> Option<Bytes> {
        if self.catalog().count_live(namespace, self.now_ms()) == 0 {
            return None;
        }
        let slots = self.catalog().slots() as u64;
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

    /// Returns the number of unexpired keys in a namespace.
    pub fn count_live(&self, keys: &Namespace) -> u64 {
        self.catalog().count_live(keys, self.now_ms())
    }

    /// Returns a page of the keys in a namespace, in byte order. After a cancellation, a later call continues to index
    /// the prefix.
    #[boxed]
    pub async fn list(&self, keys: &Namespace, request: &ListRequest) -> ListPage {
        let mut listing = Listing::new(keys, request);
        loop {
            self.catalog().advance(&mut listing, self.now_ms());
            if listing.is_complete() {
                return listing.finish();
            }
            // Other clients and heartbeats share this thread.
            tokio::task::yield_now().await;
        }
    }

    /// Starts to watch a stored key for changes.
    pub fn watch(&self, key: &[u8]) -> WatchedKey {
        self.catalog().watch(key, self.now_ms())
    }

    /// Returns the chunks of `found`, with the tokens to read them.
    pub fn locate_chunks(&self, found: &ObjectRef) -> Located {
        let ObjectRef(object) = found;
        let members = object.members();
        Located {
            write: object.write(),
            version: object.version(),
            size: object.stored_size(),
            data: object.code().data() as u8,
            parity: object.code().parity() as u8,
            level: found.level(),
            routes: self.shared.nodes.routes().to(
                members.iter().copied().flatten(),
                object.write(),
                Permission::Get,
            ),
            members,
            ttl_ms: None,
            lease: None,
            grant: None,
            parked: false,
            has_origin: false,
            is_cached: false,
            record: None,
            extents: None,
            attributes: None,
        }
    }

    /// Returns the current reasons to keep objects, for a caller that judges many.
    pub fn retention(&self) -> Arc<Retention> {
        self.catalog().retention()
    }

    /// Derives the role of a stored key.
    pub fn classify<'a>(&self, key: &'a [u8]) -> ObjectKey<'a> {
        self.shared.metadata.classify(key)
    }

    /// Returns the class of the members that hold `object`, or memory if none does.
    pub fn class_of(&self, object: &Object) -> NodeClass {
        self.shared.holders.class_of(object)
    }
}
