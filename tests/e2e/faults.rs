//! Injects faults under load and checks every reply.
//!
//! A *scenario* starts a cache with a fault-injecting wire between its nodes and its proxy, and
//! fills it. Redis clients and Rust clients then run a mixed workload on a few dozen keys while
//! faults occur, once or repeatedly. Afterwards the faults are removed, the cache regains full
//! redundancy, every key is read once more, and the [history](crate::history) is checked. A
//! scenario prints a summary:
//!
//! ```text
//! resets: 1 rounds, 411 operations (0 failed), 14 wire faults, 0 wrong,
//!     0 evicted, 0 lost, worst 204ms, repaired after 95ms
//!     worst: Get by redis: Read(...)
//! ```
//!
//! `worst` is the slowest operation. `repaired after` is the longest time from the end of a fault
//! until no object was degraded.
//!
//! A scenario runs one round. With `INFINICACHE_FAULTS_SECONDS`, it keeps starting rounds for that
//! long.
//!
//! - [`stage`]: runs a scenario and checks its outcome;
//! - [`load`]: the workload;
//! - [`way`]: runs one operation with either kind of client;
//! - `nodes`, `network`, `platform`, `memory`, `proxy`: the scenarios.

mod load;
mod memory;
mod network;
mod nodes;
mod platform;
mod proxy;
mod stage;
mod way;
