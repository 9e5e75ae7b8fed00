//! Copies values to the backing store, parks them there and restores them. It knows no origin.
//!
//! - `parking`: the state that the tasks share; `tasks`: starts them;
//! - `load`: reads the backing store's log when a leader starts;
//! - `sweep`: decides which values to back up and to park;
//! - `backup`: copies values to the store; `final_backup`: those that remain at shutdown;
//! - `store_limits`: evicts values from the store;
//! - `parked`, `restore` and `restores`: read a parked value, and copy it back to the nodes;
//! - `metrics`.
#![forbid(unsafe_code)]

mod backup;
mod final_backup;
mod load;
mod metrics;
mod parked;
mod parking;
mod restore;
mod restores;
mod store_limits;
mod sweep;
mod tasks;

pub use crate::{
    backup::Backups,
    final_backup::FinalBackup,
    parked::{parked_record, read_from_nodes},
    parking::{Parking, ParkingOptions},
    sweep::ParkingSweep,
};
