//! TODO
#![forbid(unsafe_code)]

mod cache;
mod capacity;
mod gc_queue;
mod hot_cache;
mod keys;
mod keyspace;
mod maintenance;
mod metadata;
mod metrics;
mod per_thread_counter;
mod policies;
mod recovery;
mod repair_queue;
mod status;
mod tasks;
mod tier_options;
mod tiers;

pub use crate::{
    cache::{Cache, Closed, Settings},
    keys::{
        database::Database,
        namespace::KeySpace,
        tenant,
        tenant::{PerTenant, Prefix},
    },
    keyspace::{
        ClearScope, KeyHistory, KeyWatch, Keyspace, Location, ScriptTurn, SetOutcome, ValueInfo,
        connection_resources::ConnectionResources,
    },
    maintenance::consolidation::Policy,
    metadata::{
        TenantUsage,
        catalog::{KeyCount, ObjectRef, Tally},
        key_changes,
    },
    policies::Policies,
    status::Usage,
    tasks::{BackgroundTasks, MaintenanceSettings, TierShutdown},
    tier_options::TierOptions,
    tiers::TieredReader,
};
