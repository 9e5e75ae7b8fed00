//! Tracks the open writes and the leases of a smart client's connection. They are released when
//! the connection closes, unless the leader closes it to hand over.
//!
//! So a client that crashes frees its resources immediately, like one that sends its value over the
//! connection. Writes and leases can also be finished over another connection. Such stale entries
//! are pruned periodically.

use infinicache_engine::Pool;
use infinicache_host::{clock, hash::HashSet};
use infinicache_wire::WriteId;

use super::Objects;
use crate::object::ObjectRef;

/// The minimum number of entries that triggers pruning.
const MIN_PRUNE_AT: usize = 64;

/// The open writes and read leases of one connection. Dropping this releases them.
pub struct ClientResources {
    cache: Objects,
    writes: HashSet<WriteId>,
    leases: HashSet<u64>,

    /// The number of entries that triggers the next pruning.
    prune_at: usize,
}

impl ClientResources {
    /// Returns an empty set.
    pub fn new(cache: Objects) -> Self {
        Self {
            cache,
            writes: HashSet::default(),
            leases: HashSet::default(),

            prune_at: MIN_PRUNE_AT,
        }
    }

    /// Adds a write that the connection has opened.
    pub fn add_write(&mut self, write: WriteId) {
        self.writes.insert(write);
        self.prune_if_needed();
    }

    /// Takes over the writes and leases of `other`.
    pub fn absorb(&mut self, other: &mut Self) {
        self.writes.extend(other.writes.drain());
        self.leases.extend(other.leases.drain());
        self.prune_if_needed();
    }

    /// Keeps the chunks of `found` alive for a remote read. Returns the lease, or `None` if there are too many.
    pub fn lease_read(&mut self, found: &ObjectRef) -> Option<u64> {
        let lease = self
            .cache
            .shared
            .metadata
            .read_leases
            .grant(found, clock::now())?;
        self.add_lease(lease);
        Some(lease)
    }

    fn add_lease(&mut self, lease: u64) {
        self.leases.insert(lease);
        self.prune_if_needed();
    }

    /// Releases one lease on the value of `write`, for a client that does not know the lease's ID.
    ///
    /// Such a client may release over a different connection than it located the value with. All
    /// leases of a write protect the same bytes, so in that case the oldest one is released.
    pub fn release_one_of(&self, write: WriteId) {
        let all = self.cache.shared.metadata.read_leases.of_write(write);
        let own = all.iter().find(|lease| self.leases.contains(lease));
        if let Some(&lease) = own.or(all.first()) {
            self.cache.shared.metadata.read_leases.release(lease);
        }
    }

    /// Returns whether all writes and leases of the connection have ended.
    pub fn is_empty(&mut self) -> bool {
        self.prune();
        self.writes.is_empty() && self.leases.is_empty()
    }

    /// Prunes whenever the number of entries has doubled, which takes amortized constant time.
    fn prune_if_needed(&mut self) {
        if self.writes.len() + self.leases.len() >= self.prune_at {
            self.prune();
            self.prune_at = MIN_PRUNE_AT.max(2 * (self.writes.len() + self.leases.len()));
        }
    }

    fn prune(&mut self) {
        self.writes
            .retain(|write| self.cache.shared.writes.open().get(*write).is_some());
        self.leases
            .retain(|lease| self.cache.shared.metadata.read_leases.is_active(*lease));
    }
}

impl Objects {
    /// Releases a lease.
    pub fn release_lease(&self, lease: u64) {
        self.shared.metadata.read_leases.release(lease);
    }

    /// Returns the object that `write` stored, if a lease keeps it alive.
    pub fn leased(&self, write: WriteId) -> Option<ObjectRef> {
        self.shared.metadata.read_leases.leased(write)
    }
}

impl Drop for ClientResources {
    fn drop(&mut self) {
        if self.cache.shared.writes.open().is_handing_over() {
            return;
        }
        for write in self.writes.drain() {
            self.cache.abort(write);
        }
        for lease in self.leases.drain() {
            self.cache.shared.metadata.read_leases.release(lease);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::objects::fixture::OneNode;

    async fn open(cache: &Objects) -> WriteId {
        let opened = Pool::open(cache, b"key", Some(1_000), false).await;
        let write = opened.unwrap().write;
        cache.reserve(write, 1_000).await.unwrap();
        write
    }

    #[tokio::test]
    async fn drop_releases_only_own_resources() {
        let one = OneNode::new().await;
        let object = one.object(1_000);
        let (mut ours, mut others) = (
            ClientResources::new(one.cache.clone()),
            ClientResources::new(one.cache.clone()),
        );
        let (our_write, other_write) = (open(&one.cache).await, open(&one.cache).await);
        ours.add_write(our_write);
        others.add_write(other_write);
        let grant = || {
            one.cache
                .shared
                .metadata
                .read_leases
                .grant(&ObjectRef(object.clone()), Instant::now())
        };
        let (our_lease, other_lease) = (grant().unwrap(), grant().unwrap());
        ours.add_lease(our_lease);
        others.add_lease(other_lease);
        let used = || {
            one.pool
                .nodes
                .members()
                .all()
                .iter()
                .map(|it| it.memory.used())
                .sum::<u64>()
        };
        let both = used();
        assert!(both > 0, "open writes reserve space");

        drop(ours);
        assert!(one.cache.shared.writes.open().get(our_write).is_none());
        assert!(one.cache.shared.writes.open().get(other_write).is_some());
        assert!(!one.cache.shared.metadata.read_leases.is_active(our_lease));
        assert!(one.cache.shared.metadata.read_leases.is_active(other_lease));
        assert_eq!(used(), both / 2);
        drop(others);
        assert_eq!(used(), 0);
        assert_eq!(one.cache.shared.writes.open().len(), 0);
    }

    #[tokio::test]
    async fn release_one_of_prefers_own_lease() {
        let one = OneNode::new().await;
        let found = ObjectRef(one.object(1_000));
        let leases = &one.cache.shared.metadata.read_leases;
        let [oldest, own, newest] = [(); 3].map(|()| leases.grant(&found, Instant::now()).unwrap());
        let mut connection = ClientResources::new(one.cache.clone());
        connection.add_lease(own);
        let write = found.0.write();
        for left in [&[oldest, newest][..], &[newest], &[], &[]] {
            connection.release_one_of(write);
            assert_eq!(leases.of_write(write), left);
        }
    }

    #[tokio::test]
    async fn finished_writes_are_pruned() {
        let one = OneNode::new().await;
        let mut owned = ClientResources::new(one.cache.clone());
        let kept = open(&one.cache).await;
        owned.add_write(kept);
        for _ in 0..10 * MIN_PRUNE_AT {
            let write = open(&one.cache).await;
            owned.add_write(write);
            one.cache.abort(write);
            assert!(owned.writes.len() <= MIN_PRUNE_AT, "{}", owned.writes.len());
        }
        assert!(!owned.is_empty());
        one.cache.abort(kept);
        assert!(owned.is_empty());
    }
}
