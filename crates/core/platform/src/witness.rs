//! The witness: a small record outside the pool that identifies the leader when no node can.
//!
//! Normally a majority of the members decides who leads. A pool that has scaled to zero has no
//! members, and nodes remember nothing after sleeping. The proxies then rely on a record that
//! changes only by compare-and-swap, like the file share witness of a two-node cluster. It is a
//! locked file on a single machine, and a `Lease` on Kubernetes. While the pool has members, the
//! record is written only occasionally and its unavailability is harmless.
//!
//! ```text
//!             first member                    last member leaves
//!   Nobody ─────────────────▶ Members ─────────────────▶ Nobody
//!                                │ ▲
//!                                ▼ │ a majority has stored the view
//!                              Minority
//! ```

mod file;
mod record;

pub use self::{
    file::FileWitness,
    record::{BacklogMark, Electorate, Record, Revision, Witness},
};
