//! The leader's pool of nodes: wakes them, tracks which are members, and holds the leader lease.
//!
//! [`Nodes`] is the entry point. Each node has a pure lifecycle state machine that decides what to
//! do, and the other components carry out its actions. Each component has its own state, and holds
//! only the components that it needs. The rules for views and leases are in
//! [`infinicache_membership`].
//!
//! This crate knows nothing about keys, values or client protocols.
//!
//! In reading order:
//!
//! - `settings`, `nodes` and `parts`: the configuration, the public handle and its construction;
//! - `node`: the list of nodes, their lifecycles, and which of them can take chunks;
//! - `wake`: the HTTP request that starts a node or keeps it running;
//! - `listener` and `admit`: the handshake, and which instances may join;
//! - `member` and `members`: the instances that have joined, with their links and memory;
//! - `membership`: replicating the membership view;
//! - `leadership`: the pre-vote, the prepare phase, the lease, the witness and stepping down;
//! - `health`: pings, failure detection and draining;
//! - `platform`: applying the nodes and pods that Kubernetes reports;
//! - `events`: notifying the cache of changes to members;
//! - `routes`: direct access to members for smart clients;
//! - `clock` and `metrics`: the pool's wall clock and its metrics.
#![forbid(unsafe_code)]

mod admit;
mod clock;
mod events;
#[cfg(any(test, feature = "testing"))]
pub mod fixture;
mod health;
mod leadership;
mod listener;
mod member;
mod members;
mod membership;
mod metrics;
mod node;
mod nodes;
mod parts;
mod platform;
mod routes;
mod settings;
#[cfg(test)]
mod tests;
mod wake;

pub use crate::{
    clock::PoolClock,
    events::PoolEvent,
    leadership::{
        leader_record::LeaderRecord,
        pre_vote::{PreVote, pre_vote},
        step_down::StepDown,
    },
    listener::open as accept_nodes,
    member::{HostId, Member, memory::planned_bytes},
    members::Members,
    membership::Membership,
    node::{availability::Usable, lifecycle::LifecycleTimings, ticks::PAUSE_THRESHOLD},
    nodes::Nodes,
    platform::observed_state::{ClassSize, Observed},
    routes::ROUTE_LIFETIME,
    settings::{NodeAddress, Settings},
};
