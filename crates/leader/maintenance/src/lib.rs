//! Background tasks that keep objects fully redundant and the pool no larger than necessary. They move and rewrite
//! objects of any role, and know no feature.
//!
//! - `maintenance`: the state that the tasks share; `tasks`: starts them;
//! - `repair`: rebuilds the missing chunks of the objects in `repair_queue`;
//! - `evacuation`: moves chunks off draining members; `rescue`: saves those that no replacement can take;
//! - `full_disks`: rewrites values that neither can place because disks refuse writes;
//! - `scrub`: verifies units that clients do not read;
//! - `scale_up`: wakes nodes ahead of demand;
//! - `rebalance`: moves chunks to emptier nodes;
//! - `reencode`: rewrites values when the code width changes; `scan`: finds objects for both;
//! - `spread`: moves or rewrites values that would not survive a host;
//! - `scale_down`: empties surplus nodes, as decided by `consolidation`;
//! - `pool_deletion`: empties a pool whose nodes were all deleted;
//! - `rate_limiter`: throttles background work in favor of clients; `metrics`.
#![forbid(unsafe_code)]

mod consolidation;
mod evacuation;
#[cfg(test)]
mod fixture;
mod full_disks;
mod maintenance;
mod metrics;
mod pool_deletion;
mod rate_limiter;
mod rebalance;
mod reencode;
mod repair;
mod repair_queue;
mod rescue;
mod scale_down;
mod scale_up;
mod scan;
mod scrub;
mod spread;
mod tasks;

pub use crate::{
    consolidation::ScaleDownPolicy,
    maintenance::{Duties, Maintenance},
    tasks::MaintenanceSettings,
};
