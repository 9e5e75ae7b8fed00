//! Hands out the bulk transfers of pins, preloads, flushes, repair and re-encoding.
//!
//! Each transfer waits for a [`Permit`], which names the process that moves its bytes: a
//! [worker](infinicache_wire::transfers), or the leader. If a worker fails or falls silent, the leader repeats the
//! transfer itself. So only the leader judges origins and nodes, and nothing here has to survive it. This crate does not
//! know why bytes are moved.
//!
//! - `schedule`: decides who runs what, and when; `window`: adapts the concurrency to an origin;
//! - `dispatch`: the permits, and the messages to and from workers; `delegation`: lets a worker fill a write;
//! - `part`: the body of a part, in any process;
//! - `pace`: the rates of background work; `metrics`.
#![forbid(unsafe_code)]

mod delegation;
mod dispatch;
mod metrics;
mod pace;
mod part;
mod schedule;
mod window;

pub use crate::{
    dispatch::{Demand, Permit, Transfers},
    pace::{Pace, Rate},
    part::{PartBody, counted},
    schedule::Lane,
};
