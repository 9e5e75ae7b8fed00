//! Hands out the bulk transfers of pins, preloads, flushes, repair and re-encoding.
//!
//! Each transfer waits for a [`Permit`], which names the process that moves its bytes: a
//! [worker](infinicache_wire::transfers), or the leader. If a worker fails or falls silent, the leader
//! repeats the transfer itself. So only the leader judges origins and nodes, and nothing here has to survive it.
//!
//! - `schedule`: decides who runs what, and when; `window`: adapts the concurrency to an origin;
//! - `dispatch`: the permits, and the messages to and from workers;
//! - `part`: the body of a part, in any process.

mod dispatch;
mod part;
mod schedule;
mod window;

pub use self::part::PartBody;
pub(crate) use self::{
    dispatch::{Demand, Permit, Transfers},
    part::counted,
    schedule::Lane,
};
