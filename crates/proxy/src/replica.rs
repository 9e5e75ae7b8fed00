//! A replica: a proxy among others of the same pool.
//!
//! One **leads**: it runs the [proxy](crate), which owns the metadata and answers by the
//! word of its members. The others **follow**: each serves every Redis client by a
//! [front](infinicache_front), which passes sessions on to the leader and exchanges long values with
//! the nodes. Any of them may lead next.
//!
//! Who leads is decided by members and witness alone (`infinicache_membership`, `infinicache_witness`):
//! two replicas that believe to lead harm nothing, as one of them cannot answer. What is here decides
//! who tries, and when:
//!
//! - `options`: the flags; `process`: the life of the process, term after term; `replica`: what it
//!   is meanwhile;
//! - `status`: what replicas tell each other; `listener` tells it, `peers` hears it;
//! - `election`: who tries next, and when: pure;
//! - `candidacy`: one try, and the term that comes of it;
//! - `readiness`: whether it gets new clients; `rebalance`: spreads clients over the replicas again;
//! - `metrics`: what became of leaders; `admin`: pages for operators, whatever the role.

mod admin;
mod candidacy;
mod election;
mod listener;
mod metrics;
mod options;
mod peers;
mod process;
mod readiness;
mod rebalance;
mod state;
mod status;

pub use self::{
    options::ReplicaOptions,
    process::{beside_peers, run},
};
