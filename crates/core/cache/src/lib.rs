//! The cache of an infinicache leader: keys, metadata, commits, eviction, tiers and repair.
//!
//! [`Cache`] stores values on the nodes of a pool. A protocol serves each client through a
//! [`Keyspace`], and the proxy runs the [`BackgroundTasks`]. This crate knows no client protocol.
//! It leaves waking nodes and membership to `infinicache-pool`, and moving bytes to
//! `infinicache-engine`.
//!
//! In reading order:
//!
//! - `keyspace`: the operations that protocols are built on;
//! - `keys`: how tenants, databases and internal objects are encoded in keys;
//! - `metadata`: the catalog, key locks, tombstones, read leases and quotas;
//! - `cache`: placing, committing, reading and deleting values;
//! - `capacity`: space accounting, backpressure and the size of the pool;
//! - `hosts`: which codes survive the loss of a host, and whether the content does;
//! - `recovery`: rebuilding the metadata when a leader takes over;
//! - `gc_queue`, `repair_queue` and `maintenance`: freeing, repairing and moving chunks;
//! - `policies`, `tier_options`, `origin_source` and `tiers`: node classes, the backing store and
//!   origins;
//! - `transfers`: handing bulk transfers to other processes;
//! - `write_back`: acknowledging writes before their origin has them;
//! - `contents`: listing and freeing what is cached, by model and by prefix;
//! - `tasks`: starting the background tasks;
//! - `status`, `collection`, `metrics` and `per_thread_counter`: reports and metrics.
#![forbid(unsafe_code)]

mod cache;
mod capacity;
mod collection;
mod contents;
mod gc_queue;
mod hosts;
mod keys;
mod keyspace;
mod maintenance;
mod metadata;
mod metrics;
mod origin_attributes;
mod origin_source;
mod per_thread_counter;
mod policies;
mod recovery;
mod repair_queue;
mod status;
mod tasks;
mod tier_options;
mod tiers;
mod transfers;
mod write_back;

pub use infinicache_origin::OriginOptions;

#[cfg(fuzzing)]
pub use crate::metadata::written_label::check_written_label;
pub use crate::{
    cache::{Cache, Closed, Settings, room_cost::RoomCost},
    capacity::pace::Rate,
    collection::Collection,
    contents::selection::{KeyFilter, ModelAccess, Viewer},
    keys::{
        database::Database,
        namespace::Namespace,
        tenant,
        tenant::{PerTenant, Prefix},
    },
    keyspace::{
        ClearScope, KeyHistory, KeyWatch, Keyspace, ScriptTurn, SetOutcome, ValueInfo,
        connection_resources::ConnectionResources,
        smart_client::{Location, WriteTarget},
    },
    maintenance::consolidation::ScaleDownPolicy,
    metadata::key_leases::{KeyLeases, LeaseRequest},
    metadata::{
        TenantUsage,
        catalog::{KeyCount, ObjectRef, Tally, retention::Pinned},
        key_changes,
        promise::Promise,
    },
    policies::Policies,
    status::Usage,
    tasks::{BackgroundTasks, MaintenanceSettings, TierShutdown},
    tier_options::TierOptions,
    tiers::TieredReader,
    transfers::PartBody,
};
