//! The witness: a small record outside the pool that says which run of the proxy leads where no
//! node can tell.
//!
//! Members know whom they follow, and a majority of them decides who leads. A pool that scales to
//! zero has no members, and nodes that slept remember nothing. Then the proxies go by a record that
//! changes by compare and swap only, as a file-share witness does for a cluster of two: a file
//! under a lock on one machine, a `Lease` of the API on Kubernetes. With members it is written now and then,
//! and its absence harms nothing.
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
    record::{Electorate, Record, Revision, Witness},
};
