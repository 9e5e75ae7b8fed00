//! Background tasks that keep objects fully redundant and the pool no larger than necessary.
//!
//! - [`repair`]: rebuilds missing chunks of the objects in the [repair queue](crate::repair_queue);
//! - [`evacuation`]: moves chunks off draining members;
//! - [`extents`]: deletes unused extents, and merges values that were written in pieces;
//! - [`scrub`]: verifies units that clients do not read;
//! - [`scale_up`]: wakes nodes ahead of demand;
//! - [`rebalance`]: moves chunks to emptier nodes;
//! - [`reencode`]: rewrites values when the code width changes;
//! - [`spread`]: moves or rewrites values that would not survive a host;
//! - [`protect`]: reports and restores the protection of unflushed writes;
//! - `scan`: finds objects to rebalance or re-encode;
//! - [`scale_down`]: empties surplus nodes, as decided by [`consolidation`];
//! - [`pool_deletion`]: empties a pool whose nodes were all deleted;
//! - [`rate_limiter`]: throttles background work in favor of clients;
//! - [`background`]: expires keys, collects garbage and handles pool events.

pub(crate) mod background;
pub(crate) mod consolidation;
pub(crate) mod evacuation;
pub(crate) mod extents;
pub(crate) mod pool_deletion;
pub(crate) mod protect;
pub(crate) mod rate_limiter;
pub(crate) mod rebalance;
pub(crate) mod reencode;
pub(crate) mod repair;
pub(crate) mod scale_down;
pub(crate) mod scale_up;
mod scan;
pub(crate) mod scrub;
pub(crate) mod spread;
