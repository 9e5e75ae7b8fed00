//! Acknowledges a bucket's writes from the pool, and flushes them to its origin in order.
//!
//! Each write or delete is an *entry*: an internal head that lists the extents with its bytes. No command, quota or
//! expiry reaches internal objects. Reads see an object's last entry instead of the origin's version. The *cursor*
//! records up to which entry the flush has finished. Both have the role of a journal.
//!
//! - `write_back`: the shared state; `backlog`: that of each bucket; `keys`: the keys of entries and cursors;
//! - `requests`: `IC.BACKLOG`, and the commits of gateways; `reads` and `listing`: what clients see;
//! - `bound`, `admission`: decide whether there is room for a write;
//! - `claims`: orders a write that goes through among the changes of its key, also in a write-through bucket;
//! - `risk`: judges whether the nodes keep it safe enough; `protect`: restores that;
//! - `acknowledgement`: decides whether its writer has to wait for the flush;
//! - `append`: commits an entry; `store`: writes entries and cursors to the nodes;
//! - `flusher`: starts transfers, detects losses, and removes finished entries;
//! - `transfer`: sends one entry to the origin; `cached`: keeps its bytes cached afterwards;
//! - `status`: answers writers and operators; `decisions`: gives up writes when an operator says so;
//! - `unnamed_loss`: remembers a loss that has left no entry;
//! - `final_flush`: delays an orderly stop; `tasks` and `metrics`.
#![forbid(unsafe_code)]

mod acknowledgement;
mod admission;
mod append;
mod backlog;
mod bound;
mod cached;
mod claims;
mod decisions;
mod final_flush;
mod flusher;
mod keys;
mod listing;
mod metrics;
mod protect;
mod reads;
mod requests;
mod risk;
mod status;
mod store;
mod tasks;
mod transfer;
mod unnamed_loss;
mod write_back;

pub use crate::{
    backlog::Backlogs,
    final_flush::FinalFlush,
    reads::{VisibleWrite, value_key},
    write_back::WriteBack,
};
