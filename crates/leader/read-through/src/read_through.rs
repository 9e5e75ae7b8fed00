//! The state that the reads of origins' objects share.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use infinicache_objects::{
    KeyPolicies, Limits, ObjectParts, Objects, OriginObjects, Room, Traffic,
};
use infinicache_pages::Pages;
use infinicache_parking::Parking;
use infinicache_pool::Nodes;
use infinicache_transfers::Transfers;
use infinicache_wire::{
    cache_report::{CollectionReport, OriginReport},
    read_sources::SourceBytes,
};
use prometheus_client::registry::Registry;

use crate::{
    collection::{Collection, metrics::CollectionMetrics},
    fill_tokens::Fills,
    flushed::FlushedObjects,
    metrics::OriginMetrics,
    models::Models,
    origin_records::OriginRecords,
    probation::Probation,
    recent_writes::RecentWrites,
    recovery::OriginOwner,
    sources::Sources,
};

/// The cache as read-through sees it. Clones share the same state.
///
/// The handle that [`Self::new`] returns holds no key locks. An operation that may lock a key therefore takes its
/// caller's [`Objects`].
#[derive(Clone)]
pub struct ReadThrough {
    pub(crate) objects: Objects,
    pub(crate) shared: Arc<ReadThroughState>,
}

pub(crate) struct ReadThroughState {
    pub(crate) origins: OriginObjects,
    pub(crate) room: Arc<Room>,
    pub(crate) limits: Limits,
    pub(crate) nodes: Nodes,
    pub(crate) transfers: Transfers,
    pub(crate) parking: Parking,
    pub(crate) pages: Pages,
    pub(crate) policies: Arc<KeyPolicies>,
    pub(crate) sources: Arc<Sources>,
    pub(crate) records: Arc<OriginRecords>,
    pub(crate) flushed: Arc<FlushedObjects>,
    /// The buckets with `write=back`.
    pub(crate) written_back: Vec<String>,
    pub(crate) fills: Fills,
    pub(crate) models: Models,
    pub(crate) probation: Probation,
    pub(crate) recent_writes: RecentWrites,
    /// The number of pinned objects that were written to their origin without being cached whole.
    pub(crate) uncached_pinned_writes: AtomicU64,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) metrics: OriginMetrics,
    pub(crate) collections: CollectionMetrics,
}

/// The parts of a leader that read-through is built on.
pub struct ReadThroughParts<'a> {
    /// The owner that the objects were created with.
    pub owner: &'a OriginOwner,
    /// The pool.
    pub nodes: Nodes,
    /// Runs the fetches that no reader waits for.
    pub transfers: Transfers,
    /// Reads parked pages.
    pub parking: Parking,
    /// The pages in transit, which `parking` shares.
    pub pages: Pages,
    /// The parts that the objects were created with.
    pub objects: &'a ObjectParts,
    /// The buckets and mirrors whose usage is reported.
    pub collections: &'a [Collection],
    /// The buckets with `write=back`.
    pub written_back: Vec<String>,
}

impl ReadThrough {
    /// Creates the state.
    pub fn new(objects: Objects, parts: ReadThroughParts<'_>) -> Self {
        let shared = ReadThroughState {
            origins: parts.objects.origins.clone(),
            room: parts.objects.room.clone(),
            limits: parts.objects.limits.clone(),
            nodes: parts.nodes,
            transfers: parts.transfers,
            parking: parts.parking,
            pages: parts.pages,
            policies: parts.owner.policies.clone(),
            sources: parts.owner.sources.clone(),
            records: parts.owner.records.clone(),
            flushed: parts.owner.flushed.clone(),
            written_back: parts.written_back,
            fills: Fills::default(),
            models: Models::default(),
            probation: Probation::default(),
            recent_writes: RecentWrites::default(),
            uncached_pinned_writes: AtomicU64::new(0),
            traffic: parts.objects.traffic.clone(),
            metrics: OriginMetrics::default(),
            collections: CollectionMetrics::new(parts.collections),
        };
        Self {
            objects,
            shared: Arc::new(shared),
        }
    }

    /// Returns a handle with the locks of `objects`.
    pub(crate) fn with(&self, objects: Objects) -> Self {
        Self {
            objects,
            shared: self.shared.clone(),
        }
    }

    pub(crate) fn without_locks(&self) -> Self {
        self.with(self.objects.without_locks())
    }

    pub(crate) async fn lock(&self, keys: &[Bytes]) -> Self {
        self.with(self.objects.lock(keys).await)
    }

    /// Returns whether a pin keeps a stored key readable for as long as its origin is down. Unlike with
    /// `stale-if-error`, which overrides this, a read waits for an origin that is only slow.
    pub(crate) fn outlasts_outage(&self, key: &[u8]) -> bool {
        let setting = self
            .shared
            .policies
            .of_longest(key, |policy| policy.stale_if_error);
        // Loaders check that the name of a directory is no object.
        setting.is_none() && self.objects.retention().is_pinned(&[key, b"/"].concat())
    }

    /// Returns how many pinned objects were written without being cached whole, as happens in a full pool.
    pub fn uncached_pinned_writes(&self) -> u64 {
        self.shared.uncached_pinned_writes.load(Relaxed)
    }

    /// Returns the counts of reads, and the usage of each bucket and mirror.
    pub fn report(&self) -> (OriginReport, Vec<CollectionReport>) {
        (
            self.shared.metrics.report(),
            self.shared.collections.report(),
        )
    }

    /// Returns the bytes that clients have read of buckets, mirrors and origins.
    pub fn read_bytes(&self) -> SourceBytes {
        self.shared.metrics.sources()
    }

    /// Adds the metrics of origins, buckets and mirrors to `registry`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.shared.metrics.register(registry);
        self.shared.collections.register(registry);
    }
}
