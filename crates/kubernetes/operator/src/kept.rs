//! Protects what a cache never evicts from changes of its spec, without I/O.
//!
//! That is unflushed writes, pins, and values with `evict=never`.
//!
//! - [`refusal()`] holds back a spec under which they cannot be kept.
//! - [`Guard`] decides when a node that may hold them is replaced, moved or removed.
//! - [`buckets`] keeps serving a removed bucket whose content exists nowhere else.
//!
//! The annotation `infinicache.io/allow-data-loss` switches all three off for one generation of the spec.

pub(crate) mod buckets;
mod guard;
mod refusal;
mod room;
mod state;

pub(crate) use self::{
    guard::Guard,
    refusal::{refusal, storage},
    room::nodes_for_shrinking,
    state::{is_expected, may_hold_data, size_in},
};
