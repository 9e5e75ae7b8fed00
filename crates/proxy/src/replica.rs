//! Runs a proxy as one of several replicas that serve the same pool.
//!
//! One replica is the **leader**: it runs the [proxy](crate), which owns the metadata and serves
//! requests under a lease from its members. The others are **followers**: each serves Redis clients
//! through a [front](infinicache_front), which forwards commands to the leader and transfers large
//! values directly to and from the nodes. Any follower may become the next leader, unless it runs
//! with `--front-only`.
//!
//! Only the members and the witness decide who leads (see [`infinicache_membership`] and
//! [`infinicache_platform::witness`]). Two replicas that both consider themselves the leader do no
//! harm, because only one can hold the lease. This module decides only who tries, and when:
//!
//! - `options`: the flags;
//! - `process`: the main loop, and `state`: the state that outlives terms;
//! - `status`: the message that replicas exchange, which `listener` sends and `peers` receives;
//! - `election`: a pure state machine that decides when to become a candidate;
//! - `startup`: what the witness tells a replica that has not found its peers yet;
//! - `candidacy`: one attempt to lead, and the resulting term;
//! - `readiness`: the readiness probe;
//! - `leader_history`: how long it has been without a leader;
//! - `rebalance`: redistributing clients over the replicas;
//! - `metrics` and `admin`: failover metrics, and the admin port in any role.

mod admin;
mod candidacy;
mod election;
mod leader_history;
mod listener;
mod metrics;
mod options;
mod peers;
mod process;
mod readiness;
mod rebalance;
mod startup;
mod state;
mod status;

pub use self::{
    options::ReplicaOptions,
    process::{run, run_with_witness},
};
