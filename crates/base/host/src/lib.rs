//! Clocks, randomness and tasks that a deterministic simulation can replace.
//!
//! The proxy, the nodes and the client library get these from this crate, and their sockets from
//! `infinicache_socket`. With the `simulation` feature, many such processes can therefore run on
//! one thread in virtual time, determined entirely by one seed. Without it, each function forwards
//! to tokio or the operating system.
#![forbid(unsafe_code)]

pub mod backoff;
pub mod blank;
pub mod clock;
pub mod counter;
pub mod failpoint;
pub mod hash;
pub mod isolated;
pub mod random;
pub mod runtime;
pub mod runtime_access;
pub mod shared_task;
#[cfg(feature = "simulation")]
pub mod simulation;
pub mod size;
mod sync;
pub mod task;
pub mod text;
pub mod watch;

pub use failpoint::{fail_point, stall_point, sync_point};
pub use infinicache_boxed::boxed;
