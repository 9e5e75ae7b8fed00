//! What is behind the pool: a backing store, origins, and the policies that say what goes where.
//!
//! ```text
//! BUCKET/log/00000000000000000007          a batch of records: which key has which blob
//!        checkpoints/00000000000000000005  what the batches up to that one come to
//!        blobs/6-1042                      the bytes of a value; alone they mean nothing
//!        reserve/3                         space that is kept for the log
//! ```
//!
//! - [`Bucket`]: the seam to an object store; `provider` and `http`: those that there are;
//! - [`batch`]: the format of the log; `replay`: reading it; [`LogWriter`]: appending to it;
//!   `compaction`: keeping it short; [`Log`]: what the proxy records, and waits for;
//! - `reserve`: space for the log when the store is full; `reclaim`: opening the log without it;
//! - `blob`: the format of a value; [`Backup`]: a blob while the proxy knows of it;
//! - [`Origin`]: where values come from that no client has set;
//! - [`BlockCache`]: reads of both share their requests;
//! - [`policy`]: settings by key prefix.
//!
//! Nothing here knows of nodes, or of the catalog.
#![forbid(unsafe_code)]

mod backup;
pub mod batch;
mod blob;
mod block_cache;
mod bucket;
mod compaction;
mod error;
mod http;
pub mod job;
mod log;
mod metrics;
mod origin;
pub mod policy;
mod provider;
mod reclaim;
mod replay;
mod reserve;
mod writer;

pub use crate::{
    backup::Backup,
    blob::PART,
    block_cache::{BlockCache, BlockReader, ExternalCopy},
    bucket::{BlobParts, Bucket},
    error::TierError,
    log::{Log, StoreUsage},
    metrics::TierMetrics,
    origin::{Fetched, Origin, OriginObject},
    provider::Provider,
    replay::Index,
    writer::LogWriter,
};
