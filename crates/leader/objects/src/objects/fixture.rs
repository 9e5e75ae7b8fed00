//! A test fixture: a cache with one fake node, and objects on that node.

use std::{sync::Arc, time::Duration};

use infinicache_erasure::{Code, Geometry};
use infinicache_host::watch;
use infinicache_membership::Epoch;
use infinicache_pool::fixture::{Pool, TIMING};
use infinicache_wire::{MemberId, Version, WriteId};

use super::{ObjectParts, ObjectSettings, Objects};
use crate::{
    gc_queue::GcTask,
    metadata::catalog::ring::recency::{Order, Scope},
    object::{Object, expiration::Expiration},
};

/// A cache whose pool is a single fake node.
pub struct OneNode {
    /// The pool with the node.
    pub pool: Pool,
    /// The cache under test.
    pub cache: Objects,
    /// Its parts.
    pub parts: ObjectParts,
    /// The node's member.
    pub member: MemberId,
}

impl OneNode {
    /// Creates the cache, with the code 1+1, and wakes its node.
    pub async fn new() -> Self {
        Self::with_scale_up_wait(Duration::ZERO).await
    }

    /// Like [`Self::new`], but writes wait for the pool to grow.
    pub async fn with_scale_up_wait(scale_up_wait: Duration) -> Self {
        Self::on(Pool::new(TIMING).await, scale_up_wait).await
    }

    /// Like [`Self::with_scale_up_wait`], on a pool that the test has prepared.
    pub(crate) async fn on(pool: Pool, scale_up_wait: Duration) -> Self {
        let member = pool.awake().await.id;
        let settings = ObjectSettings {
            code: code(),
            max_object_bytes: 1 << 30,
            max_composed_bytes: 1 << 30,
            epoch: Epoch::new(1, 0),
            presumed_capacity: 1 << 30,
            min_nodes: None,
            survive_host: false,
            scale_up_wait,
            place_deadline: Duration::from_secs(8),
            small_value_bytes: 16 << 10,
            hot_cache: infinicache_engine::HotCache::new(1 << 20),
            proxies: watch::channel(Vec::new()).1,
            peer_format: watch::channel(u8::MAX).1,
            policies: Arc::default(),
            log: None,
            buffer_bytes: 1 << 20,
        };
        let (cache, parts) = Objects::new(settings, pool.nodes.clone(), Vec::new());
        Self {
            pool,
            cache,
            parts,
            member,
        }
    }

    /// Returns the number of open writes.
    pub fn open_writes(&self) -> usize {
        self.cache.shared.writes.open.len()
    }

    /// Returns an object for the key `key` with two chunks, both on the node.
    pub fn object(&self, size: u64) -> Arc<Object> {
        self.object_of(b"key", 1, size)
    }

    /// Like [`Self::object`], with the given key and write sequence number.
    pub fn object_of(&self, key: &[u8], sequence: u64, size: u64) -> Arc<Object> {
        let (epoch, counter) = (1, sequence);
        Object::new(
            self.cache.classify(key),
            WriteId { epoch, sequence },
            Version { epoch, counter },
            Geometry::new(size, code()),
            vec![self.member; 2].into(),
            Expiration::new(None, 0),
            self.cache.shared.reclaimer.clone(),
        )
    }

    /// Puts `object` in the catalog, without reserving space for it.
    pub fn insert(&self, object: Arc<Object>) {
        self.cache.shared.metadata.catalog.insert(object);
    }

    /// Removes the object that would be evicted first from the catalog.
    pub fn evict_coldest(&self) {
        let catalog = &self.cache.shared.metadata.catalog;
        let mut victim = None;
        catalog.visit_coldest(Scope::Level(0), Order::default(), |object| {
            victim = Some(object.clone());
            false
        });
        assert!(catalog.evict_one(&victim.unwrap()));
    }

    /// Empties the queue of deferred work, and returns how many repairs it had.
    pub fn take_repairs(&self) -> usize {
        let tasks = std::iter::from_fn(|| self.cache.shared.reclaimer.take());
        tasks
            .filter(|task| matches!(task, GcTask::Repair(_)))
            .count()
    }
}

fn code() -> Code {
    Code::new(1, 1).unwrap()
}
