//! Replays a request trace, using the target as a look-aside cache.
//!
//! - [`trace`]: reads recorded requests from a file;
//! - [`holdings`]: estimates how much data the cache holds;
//! - [`play`]: sends the requests at their recorded times;
//! - [`cost`]: the memory cost of the nodes, compared with Redis;
//! - [`outcome`]: the results, as text and JSON.

pub mod cost;
pub mod holdings;
pub mod outcome;
pub mod play;
pub mod trace;
