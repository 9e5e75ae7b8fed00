//! The proxy: Redis clients and smart clients on one side, nodes on the other.
//!
//! It owns the metadata and decides everything that is to be decided: which nodes
//! are members, where chunks go, what the value of a key is. Values are on the nodes,
//! and pass through it a stripe at a time; the `hot_cache` has copies of small ones.
//! It knows nothing of Kubernetes beyond a URL to wake each node by; the crate
//! `discovery` alone does.
//!
//! The life of a `GET`:
//!
//! 1. `server` accepts a connection and `resp` reads a command off it;
//! 2. `command` finds the command's file, which asks for the key's value;
//! 3. `cache` finds the object in the `metadata::catalog`;
//! 4. [`infinicache_engine::Reader`] asks k of its holders for the first stripe,
//!    over the links that they have dialled to the `pool`;
//! 5. what is missing, broken or late is made up for from parity;
//! 6. `resp` writes each stripe to the client while the next is on its way.
//!
//! What it knows outlives it on the nodes: `infinicache_membership` has the rules by which a later
//! run finds it again, `recovery` follows them.
//!
//! Behind the pool, `tiers` has a backing store and origins, as the `policies` say.
//!
//! Beside it, `relay` and `control` serve smart clients, `upkeep::repair` restores lost chunks,
//! `upkeep::evacuation` moves those that are about to be (both take what has the least redundancy
//! off the `upkeep::repair_queue` first), `upkeep::scrub` looks for those that are broken,
//! `upkeep::scale_down` sees to it that no more nodes are awake than needed,
//! `upkeep::pool_deletion` lets go of a pool that was deleted, `upkeep::background` tidies up, and
//! `admin` shows what is going on. `process` is the list of all that is started.
#![forbid(unsafe_code)]

mod admin;
mod certificate;
pub mod config;
mod connection_limit;
mod deprecated;
mod last_good;
mod optional_password;
mod process;
pub mod replica;
mod session_options;

pub use infinicache_pool::{NodeAddress, PreVote, pre_vote};
pub use infinicache_redis::AccessOptions;

pub use crate::{
    certificate::Certificate,
    config::{Config, Predecessor},
    last_good::LastGoodWriter,
    process::{PoolSummary, Ports, Term, TermStatus, lead, run},
};
