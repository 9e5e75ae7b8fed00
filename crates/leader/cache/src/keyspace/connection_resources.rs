//! Tracks the open writes and the leases of a smart client's connection. They are released when
//! the connection closes, unless the leader closes it to hand over.
//!
//! So a client that crashes frees its resources immediately, like one that sends its value over the
//! connection. Writes and leases can also be finished over another connection. Such stale entries
//! are pruned periodically.

use std::sync::Arc;

use infinicache_engine::Pool;
use infinicache_host::hash::HashSet;
use infinicache_objects::{LeaseRequest, ObjectRef, Objects};
use infinicache_read_through::RemoteLease;
use infinicache_wire::WriteId;

/// The minimum number of entries that triggers pruning.
const MIN_PRUNE_AT: usize = 64;

/// The open writes, read leases and page leases of one connection. Dropping this releases them.
pub struct ConnectionResources {
    objects: Objects,
    writes: HashSet<WriteId>,
    leases: HashSet<u64>,
    fetches: Vec<Arc<RemoteLease>>,
    /// The number of writes and read leases that triggers the next pruning.
    prune_at: usize,
    /// The request of a front's running `GET`.
    pub(super) lease_request: Option<LeaseRequest>,
}

impl ConnectionResources {
    pub(super) fn new(objects: Objects) -> Self {
        Self {
            objects,
            writes: HashSet::default(),
            leases: HashSet::default(),
            fetches: Vec::new(),
            prune_at: MIN_PRUNE_AT,
            lease_request: None,
        }
    }

    /// Adds a lease on a page that the connection fetches.
    pub(super) fn add_fetch(&mut self, lease: Arc<RemoteLease>) {
        self.fetches.retain(|fetch| fetch.is_active());
        self.fetches.push(lease);
    }

    /// Adds a write that the connection has opened.
    pub(super) fn add_write(&mut self, write: WriteId) {
        self.writes.insert(write);
        self.prune_if_needed();
    }

    /// Takes over what a concurrent command of the same connection has acquired.
    pub fn absorb(&mut self, mut other: Self) {
        self.fetches.append(&mut other.fetches);
        self.writes.extend(other.writes.drain());
        self.leases.extend(other.leases.drain());
        self.prune_if_needed();
    }

    /// Keeps the chunks of `found` alive for a remote read. Returns the lease, or `None` if there are too many.
    pub(super) fn lease_read(&mut self, found: &ObjectRef) -> Option<u64> {
        let lease = self.objects.read_leases().grant(found)?;
        self.leases.insert(lease);
        self.prune_if_needed();
        Some(lease)
    }

    /// Releases one lease on the value of `write`, for a client that does not know the lease's ID.
    ///
    /// Such a client may release over a different connection than it located the value with. All
    /// leases of a write protect the same bytes, so in that case the oldest one is released.
    pub fn release_one_of(&self, write: WriteId) {
        let all = self.objects.read_leases().of_write(write);
        let own = all.iter().find(|lease| self.leases.contains(lease));
        if let Some(&lease) = own.or(all.first()) {
            self.objects.read_leases().release(lease);
        }
    }

    /// Returns whether all writes and leases of the connection have ended.
    pub fn is_empty(&mut self) -> bool {
        self.prune();
        self.fetches.retain(|fetch| fetch.is_active());
        self.writes.is_empty() && self.leases.is_empty() && self.fetches.is_empty()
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
            .retain(|write| self.objects.writes().find(*write).is_some());
        self.leases
            .retain(|lease| self.objects.read_leases().is_active(*lease));
    }
}

impl Drop for ConnectionResources {
    fn drop(&mut self) {
        if self.objects.writes().is_handing_over() {
            return;
        }
        for write in self.writes.drain() {
            self.objects.abort(write);
        }
        for lease in self.leases.drain() {
            self.objects.read_leases().release(lease);
        }
    }
}

#[cfg(test)]
mod tests {
    use infinicache_objects::fixture::OneNode;

    use super::*;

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
            ConnectionResources::new(one.cache.clone()),
            ConnectionResources::new(one.cache.clone()),
        );
        let (our_write, other_write) = (open(&one.cache).await, open(&one.cache).await);
        ours.add_write(our_write);
        others.add_write(other_write);
        let found = ObjectRef(object);
        let our_lease = ours.lease_read(&found).unwrap();
        let other_lease = others.lease_read(&found).unwrap();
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
        assert_eq!(one.open_writes(), 1);
        assert!(one.cache.writes().find(our_write).is_none());
        assert!(one.cache.writes().find(other_write).is_some());
        assert!(!one.cache.read_leases().is_active(our_lease));
        assert!(one.cache.read_leases().is_active(other_lease));
        assert_eq!(used(), both / 2);
        drop(others);
        assert_eq!(used(), 0);
        assert_eq!(one.open_writes(), 0);
    }

    #[tokio::test]
    async fn release_one_of_prefers_own_lease() {
        let one = OneNode::new().await;
        let found = ObjectRef(one.object(1_000));
        let mut connection = ConnectionResources::new(one.cache.clone());
        let oldest = one.cache.read_leases().grant(&found).unwrap();
        connection.lease_read(&found).unwrap();
        let newest = one.cache.read_leases().grant(&found).unwrap();
        let write = found.write();
        for left in [&[oldest, newest][..], &[newest], &[], &[]] {
            connection.release_one_of(write);
            assert_eq!(one.cache.read_leases().of_write(write), left);
        }
    }

    #[tokio::test]
    async fn finished_writes_are_pruned() {
        let one = OneNode::new().await;
        let mut owned = ConnectionResources::new(one.cache.clone());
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
