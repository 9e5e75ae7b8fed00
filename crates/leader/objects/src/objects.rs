//! [`Objects`], which owns the metadata, accounts for the nodes' memory and decides commits.
//!
//! Finding and reading:
//!
//! - [`lookup`], [`locks`]: find, list, watch and lock keys;
//! - [`value_reader`], [`object_reader`]: read a value; [`stored_extents`]: finds its bytes.
//!
//! Writing:
//!
//! - [`pool`], [`writing`]: the steps of a write; [`open`], [`attributes`]: open and abort it;
//! - [`tickets`], [`issued_tickets`]: let a client send a small value before its write is opened;
//! - [`placement`], [`placement_group`], [`copies`]: choose its code and members;
//! - [`reservation`], [`eviction`], [`room`]: reserve space on them, by evicting or by waiting for growth;
//! - [`commit`]: completes the chunks, then updates the metadata; [`small`]: does it all in one round trip;
//! - [`listed`], [`compose`], [`pieces`]: values that are lists of extents;
//! - [`duplicate`]: copies a value on its members; [`handover`]: commits what a front has sent.
//!
//! Removing:
//!
//! - [`delete`], [`quorum_call`]: delete objects on the nodes, and remove unresponsive members;
//! - [`removal`]: evicts and parks; [`flush`]: removes all values of a database or a tenant;
//! - [`housekeeping`], [`extent_collection`]: the background loops.
//!
//! Membership changes:
//!
//! - [`chunk_holders`]: follows chunks as members drain, are lost or get rebuilt ones;
//! - [`peers`]: limits label formats to those that every proxy can recover;
//! - [`reconcile`]: brings a member that missed changes in line with the metadata.
//!
//! The [`ObjectParts`], for the features:
//!
//! - [`chunk_repair`]: repairs and moves chunks; [`backup_records`]: records backups;
//! - [`origin_objects`], [`cached_ranges`]: the heads and the cached bytes of origins' objects;
//! - [`limits`]: quotas; [`kept`], [`kept_room`]: capacity, and what is never evicted;
//! - [`recovered`], [`recovered_internal`]: adopt the objects that a new leader finds.

mod attributes;
pub(crate) mod backup_records;
mod cached_ranges;
mod chunk_holders;
pub(crate) mod chunk_repair;
mod commit;
mod compose;
mod copies;
mod delete;
mod duplicate;
mod eviction;
mod extent_collection;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fixture;
mod flush;
mod handover;
pub(crate) mod housekeeping;
mod issued_tickets;
pub(crate) mod kept;
mod kept_room;
pub(crate) mod limits;
mod listed;
mod locks;
pub(crate) mod lookup;
mod metered_source;
pub(crate) mod object_reader;
pub(crate) mod open;
pub(crate) mod origin_objects;
mod peers;
mod pieces;
pub(crate) mod placement;
mod placement_group;
mod pool;
mod quorum_call;
pub(crate) mod reconcile;
pub(crate) mod recovered;
mod recovered_internal;
mod removal;
mod reservation;
mod room;
mod small;
mod status;
pub(crate) mod stored_extents;
pub(crate) mod tickets;
pub(crate) mod value_reader;
pub(crate) mod writing;

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use infinicache_engine::{Budget, DynSource, Error, HotCache, Source, Upload, upload_dyn};
use infinicache_erasure::Code;
use infinicache_host::{boxed, fail_point, watch};
use infinicache_membership::Epoch;
use infinicache_pool::Nodes;
use infinicache_store::Log;
use infinicache_wire::{Request, Version, control::ProxyStatus};

use self::{
    backup_records::BackupRecords,
    chunk_holders::ChunkHolders,
    chunk_repair::ChunkRepair,
    commit::Commits,
    delete::{ChunkDisposal, Deletes},
    kept::Room,
    limits::Limits,
    metered_source::MeteredSource,
    open::Writes,
    origin_objects::OriginObjects,
    placement::{Placement, PlacementPolicy},
    quorum_call::QuorumCaller,
    recovered::Takeover,
    reservation::Reservations,
};
use crate::{
    capacity::{
        backup_requests::BackupRequests,
        growth::{Growth, GrowthPolicy},
        open_writes::{Migration, OpenWrites},
        pressure::Pressures,
        sizing::Widths,
    },
    gc_queue::GcQueue,
    loss::Loss,
    metadata::{
        Metadata, catalog::Catalog, key_changes::Change, key_leases::KeyLeases,
        key_locks::HeldKeys, read_leases::ReadLeases, tombstones::Tombstones,
    },
    metrics::Metrics,
    object::{Object, ObjectRef},
    owner::{Deleted, ObjectOwner, Owners},
    policies::KeyPolicies,
    traffic::Traffic,
};

/// The number of objects that expiration or a flush handles in one batch.
const BATCH_SIZE: usize = 1_000;

/// The configuration of [`Objects`].
#[derive(Clone, Debug)]
pub struct ObjectSettings {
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
    pub policies: Arc<KeyPolicies>,
    /// The log of the backing store, if there is one.
    pub log: Option<Arc<Log>>,
    /// The limit on memory for values in transit.
    pub buffer_bytes: usize,
}

/// The parts of the objects that only some features need. Each feature keeps its own. None of them holds a key lock.
pub struct ObjectParts {
    /// The choice of classes, codes and members.
    pub placement: Arc<Placement>,
    /// The repair and the moves of chunks, for maintenance.
    pub chunks: ChunkRepair,
    /// The backups of objects, for parking.
    pub backup_records: BackupRecords,
    /// The objects of origins, for read-through.
    pub origins: OriginObjects,
    /// The capacity of the pool, for admission and pins.
    pub room: Arc<Room>,
    /// The quotas.
    pub limits: Limits,
    /// The adoption of recovered objects, for a new leader.
    pub takeover: Takeover,
    /// The size of the pool, and the writes that wait for it to grow.
    pub growth: Arc<Growth>,
    /// The writes that wait for cold values to move to a slower class.
    pub pressures: Arc<Pressures>,
    /// The backups that writes wait for.
    pub backups: Arc<BackupRequests>,
    /// The reads and writes of clients.
    pub traffic: Arc<Traffic>,
}

impl ObjectParts {
    fn new(
        settings: &ObjectSettings,
        nodes: &Nodes,
        writes: &Writes,
        holders: &ChunkHolders,
    ) -> Self {
        let metadata = &holders.metadata;
        let reservations = &writes.reservations;
        Self {
            placement: writes.placement.clone(),
            chunks: ChunkRepair {
                holders: holders.clone(),
                reservations: reservations.clone(),
            },
            backup_records: BackupRecords {
                metadata: metadata.clone(),
                clock: nodes.clock().clone(),
                deletes: writes.deletes.clone(),
                open: writes.open.clone(),
            },
            origins: OriginObjects {
                metadata: metadata.clone(),
                deletes: writes.deletes.clone(),
                open: writes.open.clone(),
            },
            room: Arc::new(Room {
                metadata: metadata.clone(),
                nodes: nodes.clone(),
                placement: writes.placement.clone(),
                growth: writes.growth.clone(),
                reservations: reservations.clone(),
                holders: holders.clone(),
                code: settings.code,
                presumed_capacity: settings.presumed_capacity,
            }),
            limits: Limits {
                metadata: metadata.clone(),
                reservations: reservations.clone(),
            },
            takeover: Takeover {
                holders: holders.clone(),
            },
            growth: writes.growth.clone(),
            pressures: reservations.pressures.clone(),
            backups: reservations.backups.clone(),
            traffic: writes.metrics.traffic.clone(),
        }
    }
}

/// A handle through which requests find, lock, read, write and delete the objects of one leader term.
///
/// It may hold key locks. Clones share the objects and the locks. Other work uses the [`ObjectParts`].
#[derive(Clone)]
pub struct Objects {
    shared: Arc<Shared>,
    /// The key locks that this handle [holds](Self::lock).
    held: HeldKeys,
    /// Set if the writes of this handle rewrite an existing value.
    migration: Option<Migration>,
    /// True if its writes are [sparing](Self::sparing).
    is_sparing: bool,
}

struct Shared {
    settings: ObjectSettings,
    nodes: Nodes,
    metadata: Arc<Metadata>,
    writes: Writes,
    commits: Commits,
    deletes: Deletes,
    holders: ChunkHolders,
    origins: OriginObjects,
    room: Arc<Room>,
    quorum: QuorumCaller,
    budget: Budget,
    metrics: Arc<Metrics>,
    reclaimer: Arc<GcQueue>,
}

impl Objects {
    /// Creates an empty catalog for `nodes`. Nothing runs until its tasks are spawned. The `owners` recover in this order.
    pub fn new(
        settings: ObjectSettings,
        nodes: Nodes,
        owners: Vec<Arc<dyn ObjectOwner>>,
    ) -> (Self, ObjectParts) {
        let budget = Budget::new(settings.buffer_bytes);
        let metrics = Arc::new(Metrics::new());
        let tombstones = Arc::new(Tombstones::default());
        let reclaimer = Arc::new(GcQueue::new(nodes.members().clone(), tombstones.clone()));
        let metadata = Arc::new(Metadata::new(
            nodes.clock().clone(),
            tombstones,
            settings.policies.clone(),
            Owners(owners),
            settings.log.clone(),
        ));
        let (members, membership) = (nodes.members().clone(), nodes.membership().clone());
        let quorum = QuorumCaller {
            members: members.clone(),
            membership: membership.clone(),
            latencies: nodes.latencies().clone(),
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
            wait_limit: settings.scale_up_wait,
            presumed_capacity: settings.presumed_capacity,
        };
        let growth = Arc::new(Growth::new(growth, nodes.clone(), metrics.clone()));
        let placement = Placement::new(policy, growth.clone(), nodes.clone(), metadata.clone());
        let reservations = Reservations::new(metadata.clone(), deletes.clone(), growth.clone());
        let writes = Writes {
            open: Arc::new(OpenWrites::new(settings.epoch.clone())),
            tickets: Arc::default(),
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
            membership,
            writes: writes.clone(),
            deletes: deletes.clone(),
            holders: holders.clone(),
            quorum: quorum.clone(),
            reclaimer: reclaimer.clone(),
            epoch: settings.epoch.clone(),
            last_counter: AtomicU64::new(0),
        };
        let parts = ObjectParts::new(&settings, &nodes, &writes, &holders);
        let shared = Shared {
            settings,
            nodes,
            metadata,
            writes,
            commits,
            deletes,
            holders,
            origins: parts.origins.clone(),
            room: parts.room.clone(),
            quorum,
            budget,
            metrics,
            reclaimer,
        };
        let objects = Self {
            shared: Arc::new(shared),
            held: HeldKeys::default(),
            migration: None,
            is_sparing: false,
        };
        (objects, parts)
    }

    /// Returns a version that no value has had.
    pub fn next_version(&self) -> Version {
        self.shared.commits.next_version()
    }

    /// Returns the leader's epoch.
    pub fn epoch(&self) -> u64 {
        self.shared.settings.epoch.get()
    }

    /// Returns the configuration.
    pub fn settings(&self) -> &ObjectSettings {
        &self.shared.settings
    }

    /// Returns the index of all objects.
    pub fn catalog(&self) -> &Catalog {
        &self.shared.metadata.catalog
    }

    /// Returns what the loss of `object` would cost.
    pub fn loss(&self, object: &Object) -> Loss {
        self.shared.metadata.loss(object)
    }

    /// Returns the open writes.
    pub fn writes(&self) -> &Writes {
        &self.shared.writes
    }

    /// Returns the leases that keep objects alive while other processes read them.
    pub fn read_leases(&self) -> &ReadLeases {
        &self.shared.metadata.read_leases
    }

    /// Returns the leases under which fronts read without asking.
    pub fn key_leases(&self) -> &KeyLeases {
        self.shared.metadata.catalog.key_leases()
    }

    /// Sends a value to the nodes. It becomes the value of `key` at [`Upload::commit`].
    ///
    /// With `blind`, the caller promises that the commit will not depend on the previous value, so
    /// that value may be evicted to make space.
    pub async fn upload(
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
        let log = self.shared.metadata.log.as_ref();
        let is_log_loading = log.is_some_and(|log| !log.is_open());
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
    pub async fn confirm_lease(&self) -> Result<(), Error> {
        self.shared.quorum.confirm_lease().await
    }

    /// Deletes the value of `key`. Returns whether there was one.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if the delete is not known to be durable.
    #[boxed]
    pub async fn delete(&self, key: &[u8]) -> Result<bool, Error> {
        let _lock = self.held.lock(&self.shared.metadata.key_locks, key).await;
        self.held.requester().confirm().await?;
        self.shared.metadata.admit_change(key).await?;
        // The current value hides earlier versions that are still being deleted. Wait for those
        // first, or a new leader could recover one of them.
        if !fail_point("tombstones_stay_covered") {
            self.shared.deletes.until_cleared(key).await?;
        }
        self.shared.metadata.owners.on_delete(Deleted::Key(key));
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
                // expired value has to be removed from it too. Its expiry may also come from a change
                // that has failed, and that a new leader would not find on the nodes.
                let (catalog, deletes) = (&self.shared.metadata.catalog, &self.shared.deletes);
                let expired = catalog.peek(key);
                match expired.filter(|object| catalog.remove(object, Change::Expired)) {
                    Some(expired) if fail_point("expired_value_is_cleared") => {
                        deletes.delete_in_background(&expired, "expired");
                    }
                    Some(expired) => {
                        let disposal = ChunkDisposal::of(&expired);
                        deletes.delete(&expired, "expired", disposal).await?;
                    }
                    None => deletes.until_cleared(key).await?,
                }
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
    pub async fn set_expiry(&self, key: &[u8], at_ms: Option<u64>) -> Result<bool, Error> {
        if at_ms.is_some_and(|at| at <= self.shared.metadata.now_ms()) {
            return self.delete(key).await;
        }
        self.schedule_expiry(key, at_ms).await
    }

    /// Like [`Self::set_expiry`], but a time that has passed makes the value expire.
    #[boxed]
    pub async fn schedule_expiry(&self, key: &[u8], at_ms: Option<u64>) -> Result<bool, Error> {
        let _lock = self.held.lock(&self.shared.metadata.key_locks, key).await;
        self.held.requester().confirm().await?;
        self.shared.metadata.admit_change(key).await?;
        // The head of a written object stays beyond its time to live, which only its origin can renew.
        let is_valid = |found: &ObjectRef| {
            found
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
            record.set_expiry(at_ms);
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
