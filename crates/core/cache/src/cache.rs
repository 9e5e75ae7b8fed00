//! The [`Cache`] type, on which client operations, relayed links and maintenance are built.
//!
//! It owns the metadata, accounts for the nodes' memory and decides commits. Value bytes are moved
//! by the algorithms of the `engine` crate, for which it implements [`Pool`].
//!
//! Writing:
//!
//! - `open`: opens and aborts writes;
//! - `placement`, `placement_group`: choose the members for a write;
//! - `copies`: the code of small objects that can be fetched again;
//! - `reservation`: reserves space on them, evicting if necessary;
//! - `eviction`: decides what may be evicted for a write;
//! - `room`: waits for the pool to grow instead of evicting;
//! - `backlog_room`: the space for unflushed writes;
//! - `commit`: completes the chunks on the members, then updates the metadata;
//! - `small`: stores a small value in one round trip;
//! - `metered_source`: counts incoming bytes.
//!
//! Deleting:
//!
//! - `delete`: deletes replaced and removed objects on the nodes;
//! - `quorum_call`: sends commits and deletes to members, and removes unresponsive ones;
//! - `flush`: removes all values of a database or a tenant.
//!
//! Reading: `value_reader` and `object_reader`.
//!
//! Special writes:
//!
//! - `listed`: stores and merges values that are lists of extents;
//! - `pieces`: changes part of a value without rewriting it;
//! - `duplicate`: copies a value to another key, on the members that hold it;
//! - `handover`: commits a value that a front has sent to the nodes;
//! - `delegation`: lets a worker read values, and fill a write;
//! - `migration`: rewrites a value on another class of nodes or with another code.
//!
//! Membership changes and recovery:
//!
//! - `chunk_holders`: updates objects when members drain, are lost or get rebuilt chunks;
//! - `peers`: limits label formats to those that every proxy can recover;
//! - `reconcile`: brings a member that missed changes in line with the metadata;
//! - `recovered`, `recovered_internal`: adopt the objects that a new leader finds.

mod attributes;
mod backlog_room;
mod chunk_holders;
mod commit;
pub(crate) mod copies;
mod delegation;
mod delete;
pub(crate) mod duplicate;
mod eviction;
#[cfg(test)]
pub(crate) mod fixture;
mod flush;
pub(crate) mod handover;
mod kept;
pub(crate) mod listed;
mod metered_source;
pub(crate) mod migration;
pub(crate) mod object_reader;
mod open;
mod peers;
mod pieces;
pub(crate) mod placement;
mod placement_group;
mod quorum_call;
mod reconcile;
mod recovered;
mod recovered_internal;
mod reservation;
mod room;
pub(crate) mod room_cost;
mod small;
pub(crate) mod stored_extents;
pub(crate) mod value_reader;

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use bytes::Bytes;
use infinicache_engine::{
    Budget, CommitOutcome, DynSource, Error, HotCache, Incident, LatencyTracker, MuxLink, Pool,
    Source, Upload, WriteOptions, upload_dyn,
};
use infinicache_erasure::Code;
use infinicache_host::{boxed, fail_point, watch};
use infinicache_membership::Epoch;
use infinicache_pool::Nodes;
use infinicache_tiers::{Log, TierMetrics};
use infinicache_wire::{
    MemberId, Request, Version, WriteId,
    control::{Opened, Placed, ProxyStatus},
};
use tracing::warn;

pub(crate) use self::reconcile::fetch_inventory_page;
use self::{
    chunk_holders::ChunkHolders,
    commit::Commits,
    delete::{ChunkDisposal, Deletes},
    metered_source::MeteredSource,
    open::{Migration, Writes},
    placement::{Placement, PlacementPolicy},
    quorum_call::QuorumCaller,
    reconcile::Reconciler,
    reservation::Reservations,
};
use crate::{
    capacity::{
        growth::{Growth, GrowthPolicy},
        open_writes::{OpenWrites, ReserveMode},
        pace::Pace,
        sizing::Widths,
    },
    gc_queue::GcQueue,
    metadata::{
        Metadata,
        catalog::{Object, ObjectRef},
        key_changes::Change,
        key_leases::KeyLeases,
        key_locks::HeldKeys,
        tombstones::Tombstones,
    },
    metrics::Metrics,
    policies::Policies,
    repair_queue::RepairQueue,
    transfers::Transfers,
};

/// The number of objects that expiration or a flush handles in one batch.
const BATCH_SIZE: usize = 1_000;

/// The configuration of a [`Cache`].
#[derive(Clone, Debug)]
pub struct Settings {
    /// The pool's full erasure code.
    pub code: Code,
    /// The maximum size of a value.
    pub max_object_bytes: u64,
    /// The maximum size of a value that is composed of parts.
    pub max_composed_bytes: u64,
    /// The epoch of this leader.
    pub epoch: Epoch,
    /// Node capacity in bytes to assume until a node reports its own.
    pub presumed_capacity: u64,
    /// The minimum number of nodes that hold values. `None` means the full width of the code.
    pub min_nodes: Option<usize>,
    /// True if codes are narrowed until values survive the loss of any one host.
    pub survive_host: bool,
    /// How long a write may wait for the pool to grow before it evicts.
    pub scale_up_wait: Duration,
    /// The time limit for placing a write, including waking nodes.
    pub place_deadline: Duration,
    /// The maximum size of a value that is stored in one round trip, and cached when written.
    pub small_value_bytes: u64,
    /// The process's hot cache.
    pub hot_cache: HotCache,
    /// The status of the pool's proxies, if there are several.
    pub proxies: watch::Receiver<Vec<ProxyStatus>>,
    /// The newest label format that all other proxies of the pool can recover.
    pub peer_format: watch::Receiver<u8>,
    /// The storage policies, by key prefix.
    pub policies: Arc<Policies>,
    /// The log of the backing store, if there is one.
    pub log: Option<Arc<Log>>,
    /// The metrics that `log` and the origins of `policies` count their requests in.
    pub tier_metrics: TierMetrics,
    /// The limit on memory for values in transit.
    pub buffer_bytes: usize,
}

/// A handle to the cache. Clones share the same cache.
#[derive(Clone)]
pub struct Cache {
    shared: Arc<Shared>,
    /// The key locks that this handle [holds](Self::lock).
    held: HeldKeys,
    /// Set if the writes of this handle rewrite an existing value.
    migration: Option<Migration>,
}

struct Shared {
    repair_queue: Arc<RepairQueue>,
    transfers: Transfers,
    pace: Arc<Pace>,
    settings: Settings,
    nodes: Nodes,
    metadata: Arc<Metadata>,
    writes: Writes,
    commits: Commits,
    deletes: Deletes,
    holders: ChunkHolders,
    reconciler: Reconciler,
    quorum: QuorumCaller,
    budget: Budget,
    latencies: Arc<LatencyTracker>,
    metrics: Arc<Metrics>,
    reclaimer: Arc<GcQueue>,
}

impl Cache {
    /// Creates an empty cache on `nodes`. Nothing runs until its tasks are spawned.
    pub fn new(settings: Settings, nodes: Nodes) -> Self {
        let latencies = nodes.latencies().clone();
        let budget = Budget::new(settings.buffer_bytes);
        let metrics = Arc::new(Metrics::new(
            settings.tier_metrics.clone(),
            &settings.policies.collections,
        ));
        let tombstones = Arc::new(Tombstones::default());
        let reclaimer = Arc::new(GcQueue::new(nodes.members().clone(), tombstones.clone()));
        let metadata = Arc::new(Metadata::new(
            nodes.clock().clone(),
            tombstones,
            settings.policies.clone(),
            settings.log.clone(),
        ));
        let (members, membership) = (nodes.members().clone(), nodes.membership().clone());
        let quorum = QuorumCaller {
            members: members.clone(),
            membership: membership.clone(),
            latencies: latencies.clone(),
        };
        let deletes = Deletes {
            membership: membership.clone(),
            quorum: quorum.clone(),
            metadata: metadata.clone(),
            reclaimer: reclaimer.clone(),
            hot_cache: settings.hot_cache.clone(),
            metrics: metrics.clone(),
            parity: settings.code.parity(),
        };
        let policy = PlacementPolicy {
            code: settings.code,
            survive_host: settings.survive_host,
            presumed_capacity: settings.presumed_capacity,
            deadline: settings.place_deadline,
            seed: settings.epoch.get(),
        };
        let growth = GrowthPolicy {
            widths: Widths::new(settings.code, settings.min_nodes),
            parity: settings.code.parity(),
            wait_limit: settings.scale_up_wait,
            presumed_capacity: settings.presumed_capacity,
        };
        let growth = Arc::new(Growth::new(growth, nodes.clone(), metrics.clone()));
        let placement = Placement::new(
            policy,
            growth.clone(),
            nodes.clone(),
            metadata.clone(),
            latencies.clone(),
        );
        let reservations = Reservations::new(metadata.clone(), deletes.clone(), growth.clone());
        let writes = Writes {
            open: Arc::new(OpenWrites::new(settings.epoch.clone())),
            placement: Arc::new(placement),
            reservations: Arc::new(reservations),
            growth,
            deletes: deletes.clone(),
            reclaimer: reclaimer.clone(),
            metrics: metrics.clone(),
            max_object_bytes: settings.max_object_bytes,
            max_composed_bytes: settings.max_composed_bytes,
        };
        let holders = ChunkHolders {
            tolerance: Arc::default(),
            metadata: metadata.clone(),
            members: members.clone(),
            membership: membership.clone(),
            reclaimer: reclaimer.clone(),
            deletes: deletes.clone(),
        };
        let commits = Commits {
            metadata: metadata.clone(),
            members,
            membership: membership.clone(),
            writes: writes.clone(),
            deletes: deletes.clone(),
            holders: holders.clone(),
            quorum: quorum.clone(),
            reclaimer: reclaimer.clone(),
            epoch: settings.epoch.clone(),
            last_counter: AtomicU64::new(0),
        };
        let reconciler = Reconciler {
            metadata: metadata.clone(),
            open: writes.open.clone(),
            membership,
            deletes: deletes.clone(),
        };
        let shared = Shared {
            repair_queue: Arc::default(),
            transfers: Transfers::new(settings.buffer_bytes, metrics.clone()),
            pace: Arc::default(),
            settings,
            nodes,
            metadata,
            writes,
            commits,
            deletes,
            holders,
            reconciler,
            quorum,
            budget,
            latencies,
            metrics,
            reclaimer,
        };
        Self {
            shared: Arc::new(shared),
            held: HeldKeys::default(),
            migration: None,
        }
    }

    /// Locks `keys` and returns a handle that holds the locks. No other caller can change the keys
    /// until that handle and its clones are dropped.
    pub(crate) async fn lock(&self, keys: &[Bytes]) -> Self {
        let held = self
            .shared
            .metadata
            .key_locks
            .lock_all(keys, &self.held)
            .await;
        self.with_locks(held)
    }

    /// Locks `keys` like [`Self::lock`], and also hides their intermediate values from readers.
    pub(crate) async fn isolate(&self, keys: &[Bytes]) -> Self {
        let held = self
            .shared
            .metadata
            .key_locks
            .isolate(keys, &self.held)
            .await;
        self.with_locks(held)
    }

    /// Returns a handle that holds no locks, for work that outlives a command.
    pub(crate) fn without_locks(&self) -> Self {
        self.with_locks(HeldKeys::default())
    }

    /// Returns a handle that holds `held` instead of this one's locks.
    pub(crate) fn with_locks(&self, held: HeldKeys) -> Self {
        Self {
            shared: self.shared.clone(),
            held,
            migration: None,
        }
    }

    /// Returns a version that no value has had.
    pub(crate) fn next_version(&self) -> Version {
        self.shared.commits.next_version()
    }

    pub(crate) fn repair_queue(&self) -> &Arc<RepairQueue> {
        &self.shared.repair_queue
    }

    pub(crate) fn transfers(&self) -> &Transfers {
        &self.shared.transfers
    }

    pub(crate) fn pace(&self) -> &Arc<Pace> {
        &self.shared.pace
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    pub(crate) fn nodes(&self) -> &Nodes {
        &self.shared.nodes
    }

    pub(crate) fn metadata(&self) -> &Metadata {
        &self.shared.metadata
    }

    /// Returns the leases under which fronts read without asking.
    pub fn key_leases(&self) -> &KeyLeases {
        self.shared.metadata.catalog.key_leases()
    }

    pub(crate) fn writes(&self) -> &Writes {
        &self.shared.writes
    }

    pub(crate) fn deletes(&self) -> &Deletes {
        &self.shared.deletes
    }

    pub(crate) fn holders(&self) -> &ChunkHolders {
        &self.shared.holders
    }

    pub(crate) fn reconciler(&self) -> &Reconciler {
        &self.shared.reconciler
    }

    pub(crate) fn reclaimer(&self) -> &Arc<GcQueue> {
        &self.shared.reclaimer
    }

    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics
    }

    /// Returns the key locks that this handle holds.
    pub(crate) fn held_locks(&self) -> &HeldKeys {
        &self.held
    }

    /// Sends a value to the nodes. It becomes the value of `key` at [`Upload::commit`].
    ///
    /// With `blind`, the caller promises that the commit will not depend on the previous value, so
    /// that value may be evicted to make space.
    pub(crate) async fn upload(
        &self,
        key: &[u8],
        size: u64,
        blind: bool,
        source: impl Source,
    ) -> Result<Upload<Self>, Error> {
        let metrics = self.shared.metrics.clone();
        let mut source = MeteredSource { source, metrics };
        self.upload_from(key, size, blind, &mut source).await
    }

    #[boxed]
    async fn upload_from(
        &self,
        key: &[u8],
        size: u64,
        blind: bool,
        source: &mut dyn DynSource,
    ) -> Result<Upload<Self>, Error> {
        upload_dyn(self, key, Some(size), blind, source).await
    }

    /// Checks that the cache may serve requests.
    ///
    /// # Errors
    ///
    /// [`Closed`] during recovery, and while the leader has no lease.
    pub fn check_open(&self) -> Result<(), Closed> {
        let is_log_loading = self
            .shared
            .metadata
            .log
            .as_ref()
            .is_some_and(|log| !log.is_open());
        if is_log_loading || self.shared.nodes.prepare_phase().is_recovering() {
            return Err(Closed::Loading);
        }
        if self.shared.nodes.lease().may_serve() {
            Ok(())
        } else {
            Err(Closed::NoLease)
        }
    }

    /// Checks that this proxy still leads, so that an answer from its metadata is current.
    pub(crate) async fn confirm_lease(&self) -> Result<(), Error> {
        self.shared.quorum.confirm_lease().await
    }

    /// Deletes the value of `key`. Returns whether there was one.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if the delete is not known to be durable.
    pub(crate) async fn delete(&self, key: &[u8]) -> Result<bool, Error> {
        let _lock = self.held.lock(&self.shared.metadata.key_locks, key).await;
        self.held.requester().confirm().await?;
        self.shared.metadata.admit_change(key).await?;
        // The current value hides earlier versions that are still being deleted. Wait for those
        // first, or a new leader could recover one of them.
        if !fail_point("tombstones_stay_covered") {
            self.shared.deletes.until_cleared(key).await?;
        }
        self.shared.metadata.origin_records.retire(key);
        let found = self.shared.metadata.find(key);
        let removed = match &found {
            Some(ObjectRef(object))
                if self.shared.metadata.catalog.remove(object, Change::Deleted) =>
            {
                let disposal = ChunkDisposal::of(object);
                self.shared
                    .deletes
                    .delete(object, "deleted", disposal)
                    .await?;
                true
            }
            _ => {
                // The backing store may outlive every process that knows the pool's clock, so an
                // expired value has to be removed from it too.
                let (catalog, deletes) = (&self.shared.metadata.catalog, &self.shared.deletes);
                if let Some(expired) = catalog
                    .peek(key)
                    .filter(|it| catalog.remove(it, Change::Expired))
                {
                    deletes.delete_in_background(&expired, "expired");
                }
                self.shared.metadata.until_logged(key).await?;
                false
            }
        };
        // Without the lease, a newer leader may be serving the key, so success cannot be reported.
        self.shared.quorum.confirm_lease().await?;
        Ok(removed)
    }

    /// Sets when the value of `key` expires, in Unix milliseconds. `None` makes it persistent.
    ///
    /// A time in the past deletes the value. Returns whether there was one.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if the change is not known to be durable.
    pub(crate) async fn set_expiry(&self, key: &[u8], at_ms: Option<u64>) -> Result<bool, Error> {
        if at_ms.is_some_and(|at| at <= self.shared.metadata.now_ms()) {
            return self.delete(key).await;
        }
        self.schedule_expiry(key, at_ms).await
    }

    /// Like [`Self::set_expiry`], but a time that has passed makes the value expire.
    pub(crate) async fn schedule_expiry(
        &self,
        key: &[u8],
        at_ms: Option<u64>,
    ) -> Result<bool, Error> {
        let _lock = self.held.lock(&self.shared.metadata.key_locks, key).await;
        self.held.requester().confirm().await?;
        self.shared.metadata.admit_change(key).await?;
        // The head of a written object stays beyond its time to live, which only its origin can renew.
        let is_valid = |found: &ObjectRef| {
            found
                .0
                .valid_until()
                .is_none_or(|at| at > self.shared.metadata.now_ms())
        };
        let Some(ObjectRef(object)) = self.shared.metadata.find(key).filter(is_valid) else {
            // The lease may have expired during the wait, and a newer leader may have a value.
            self.shared.quorum.confirm_lease().await?;
            return Ok(false);
        };
        // Earlier versions must be deleted first, or they could be recovered once this one expires.
        if !fail_point("tombstones_stay_covered") {
            self.shared.deletes.until_cleared(key).await?;
        }
        self.shared.metadata.catalog.set_expiry(&object, at_ms);
        if let Some(record) = object.origin_record() {
            record.state().expires_at = at_ms;
        }
        let expiry = object.expiration().entry();
        let request = |index| Request::Expire {
            chunk: object.chunk(usize::from(index)),
            expiry,
        };
        if !fail_point("expiry_acknowledged") {
            self.shared.deletes.update_chunks(&object, request).await?;
        }
        self.shared.metadata.until_logged(key).await?;
        self.shared.quorum.confirm_lease().await?;
        Ok(true)
    }

    /// Removes one batch of expired objects. Returns whether there may be more.
    pub(crate) fn expire(&self) -> bool {
        let metadata = &self.shared.metadata;
        // A value that hides earlier versions must stay until those are deleted.
        let may_remove = |object: &Object| {
            !metadata.may_hide_older_versions(object.key()) || fail_point("tombstones_stay_covered")
        };
        let now_ms = metadata.now_ms();
        let expired = metadata.catalog.expire(now_ms, BATCH_SIZE, may_remove);
        for object in &expired {
            self.shared.deletes.delete_in_background(object, "expired");
        }
        expired.len() == BATCH_SIZE
    }
}

/// The reason why the cache does not serve requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    /// It is recovering the metadata from its nodes, or reading the log of its backing store.
    Loading,
    /// Too few members respond to renew the lease, so there may be a newer leader.
    NoLease,
}

impl Pool for Cache {
    type Link = MuxLink;
    type Value = ObjectRef;

    fn link(&self, member: MemberId) -> Option<MuxLink> {
        self.shared.nodes.availability().link(member)
    }

    fn budget(&self) -> &Budget {
        &self.shared.budget
    }

    fn hot_cache(&self) -> Option<&HotCache> {
        Some(&self.shared.settings.hot_cache)
    }

    fn latencies(&self) -> &LatencyTracker {
        &self.shared.latencies
    }

    fn note(&self, incident: Incident) {
        let nodes = &self.shared.nodes;
        let node = |member| {
            Some(
                nodes
                    .list()
                    .name(nodes.members().get(member)?.node)
                    .to_string(),
            )
        };
        match incident {
            Incident::Missing(chunk, member) => {
                warn!(%chunk, %member, node = node(member), "unit missing");
            }
            Incident::Corrupt(chunk, member) => {
                warn!(%chunk, %member, node = node(member), "unit corrupt");
            }
            Incident::Degraded | Incident::Hedged => {}
        }
        self.shared.metrics.incident(incident);
    }

    fn commits_in_order(&self) -> bool {
        true
    }

    fn full_stripe(&self) -> usize {
        self.shared.settings.code.data() * infinicache_erasure::UNIT_MAX
    }

    async fn open(&self, key: &[u8], size: Option<u64>, blind: bool) -> Result<Opened, Error> {
        let key = Bytes::copy_from_slice(key);
        if let Some(migration) = self.migration {
            return Box::pin(self.shared.writes.open_migration(key, size, migration)).await;
        }
        self.shared
            .writes
            .open_on(key, size, blind, ReserveMode::Arrived, &[], None)
            .await
    }

    async fn reserve(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        self.shared.writes.ensure_capacity(write, bytes).await
    }

    async fn reserve_unused(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        self.shared.writes.reserve_free(write, bytes)
    }

    async fn replace(&self, write: WriteId, index: u8) -> Result<Placed, Error> {
        self.shared.writes.substitute(write, index).await
    }

    async fn commit(
        &self,
        write: WriteId,
        size: u64,
        options: &WriteOptions,
    ) -> Result<CommitOutcome<ObjectRef>, Error> {
        self.shared
            .commits
            .commit(write, size, options, &self.held)
            .await
    }

    fn abort(&self, write: WriteId) {
        self.shared.writes.abort(write);
    }
}
