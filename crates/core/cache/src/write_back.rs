//! Acknowledges a bucket's writes from the pool, and flushes them to its origin in order.
//!
//! Each write or delete is an *entry*: an internal head that lists the extents with its bytes. No
//! command, quota or expiry reaches internal objects. Reads see an object's last entry instead of
//! the origin's version. The *cursor* records up to which entry the flush has finished.
//!
//! - `bound`, `admission`: decide whether there is room for a write;
//! - `claims`: tells a write that goes through whether another has overtaken it;
//! - `risk`: judges whether the nodes keep it safe enough;
//! - `acknowledgement`: decides whether its writer has to wait for the flush;
//! - [`append`]: commits an entry;
//! - [`flusher`]: starts transfers, detects losses, and removes finished entries;
//! - `transfer`: sends one entry to the origin;
//! - `cached`: keeps its bytes cached afterwards;
//! - `store`: writes entries, cursors and cached copies to the nodes;
//! - [`status`]: answers writers and operators;
//! - `decisions`: gives up writes when an operator says so;
//! - [`unnamed_loss`]: remembers a loss that has left no entry;
//! - [`final_flush`]: delays an orderly stop.

mod acknowledgement;
pub(crate) mod admission;
pub(crate) mod append;
mod bound;
mod cached;
mod claims;
mod decisions;
pub(crate) mod final_flush;
pub(crate) mod flusher;
mod risk;
pub(crate) mod status;
mod store;
mod transfer;
pub(crate) mod unnamed_loss;
