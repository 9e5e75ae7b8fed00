//! Tracks the open writes and the leases of a smart client's connection. They are released when
//! the connection closes, unless the leader closes it to hand over.
//!
//! So a client that crashes frees its resources immediately, like one that sends its value over the
//! connection. Writes and leases can also be finished over another connection. Such stale entries
//! are pruned periodically.

use std::sync::Arc;

use infinicache_engine::Pool;
use infinicache_host::hash::HashSet;
use infinicache_wire::WriteId;

use crate::{cache::Cache, metadata::key_leases::LeaseRequest, tiers::page_lease::RemoteLease};

/// The minimum number of entries that triggers pruning.
const MIN_PRUNE_AT: usize = 64;

/// The open writes and read leases of one connection. Dropping this releases them.
pub struct ConnectionResources {
    cache: Cache,
    writes: HashSet<WriteId>,
    leases: HashSet<u64>,
    fetches: Vec<Arc<RemoteLease>>,
    /// The request of a front's running `GET`.
    pub(super) lease_request: Option<LeaseRequest>,
    /// The number of entries that triggers the next pruning.
    prune_at: usize,
}

impl ConnectionResources {
    /// Returns an empty set.
    pub(crate) fn new(cache: Cache) -> Self {
        Self {
            cache,
            writes: HashSet::default(),
            leases: HashSet::default(),
            fetches: Vec::new(),
            lease_request: None,
            prune_at: MIN_PRUNE_AT,
        }
    }

    /// Adds a write that the connection has opened.
    pub(crate) fn add_write(&mut self, write: WriteId) {
        self.writes.insert(write);
        self.prune_if_needed();
    }

    /// Adds a read lease that the connection was granted.
    pub(crate) fn add_lease(&mut self, lease: u64) {
        self.leases.insert(lease);
        self.prune_if_needed();
    }

    /// Adds a lease on a page that the connection fetches.
    pub(crate) fn add_fetch(&mut self, lease: Arc<RemoteLease>) {
        self.fetches.retain(|it| it.is_active());
        self.fetches.push(lease);
    }

    /// Releases one lease on the value of `write`, for a client that does not know the lease's ID.
    ///
    /// Such a client may release over a different connection than it located the value with. All
    /// leases of a write protect the same bytes, so in that case the oldest one is released.
    pub fn release_one_of(&self, write: WriteId) {
        let leases = &self.cache.metadata().read_leases;
        let all = leases.of_write(write);
        let own = all.iter().find(|lease| self.leases.contains(lease));
        if let Some(&lease) = own.or(all.first()) {
            leases.release(lease);
        }
    }

    /// Returns whether all writes and leases of the connection have ended.
    pub fn is_empty(&mut self) -> bool {
        self.prune();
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
        let (writes, leases) = (
            self.cache.writes().open(),
            &self.cache.metadata().read_leases,
        );
        self.writes.retain(|write| writes.get(*write).is_some());
        self.leases.retain(|lease| leases.is_active(*lease));
        self.fetches.retain(|it| it.is_active());
    }
}

impl Drop for ConnectionResources {
    fn drop(&mut self) {
        if self.cache.writes().open().is_handing_over() {
            return;
        }
        for write in self.writes.drain() {
            self.cache.abort(write);
        }
        for lease in self.leases.drain() {
            self.cache.metadata().read_leases.release(lease);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::{cache::fixture::OneNode, metadata::catalog::ObjectRef};

    async fn open(cache: &Cache) -> WriteId {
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
        let grant = || {
            one.cache
                .metadata()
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
        assert!(one.cache.writes().open().get(our_write).is_none());
        assert!(one.cache.writes().open().get(other_write).is_some());
        assert!(!one.cache.metadata().read_leases.is_active(our_lease));
        assert!(one.cache.metadata().read_leases.is_active(other_lease));
        assert_eq!(used(), both / 2);
        drop(others);
        assert_eq!(used(), 0);
        assert_eq!(one.cache.writes().open().len(), 0);
    }

    #[tokio::test]
    async fn release_one_of_prefers_own_lease() {
        let one = OneNode::new().await;
        let found = ObjectRef(one.object(1_000));
        let leases = &one.cache.metadata().read_leases;
        let [oldest, own, newest] = [(); 3].map(|()| leases.grant(&found, Instant::now()).unwrap());
        let mut connection = ConnectionResources::new(one.cache.clone());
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
