//! The backing store: a log and blobs in an object store, which outlive the nodes.
//!
//! ```text
//! BUCKET/log/00000000000000000007          a batch of records that map keys to blobs
//!        checkpoints/00000000000000000005  the combined effect of all batches up to that number
//!        blobs/6-1042                      the bytes of a value, valid only if the log names it
//!        reserve/3                         space reserved for the log
//! ```
//!
//! - [`Bucket`]: the interface to an object store, implemented by `provider`, `http` and
//!   `progress`; `health` remembers whether it is failing;
//! - [`Log`]: records the proxy's changes and waits until they are durable;
//! - [`batch`], `replay`, [`LogWriter`], `compaction`: the log's format, and reading, appending to
//!   and compacting it;
//! - `reserve` and `reclaim`: writing and opening the log when the store is full;
//! - `blob`, [`BlobReader`] and [`Backup`]: the format, reading and lifetime of a stored value.
//!
//! This crate knows nothing about nodes or the catalog.
#![forbid(unsafe_code)]

mod backup;
pub mod batch;
mod blob;
mod blob_reader;
mod bucket;
mod compaction;
mod error;
mod health;
mod http;
mod log;
mod metrics;
mod progress;
mod provider;
mod reclaim;
mod replay;
mod reserve;
mod writer;

pub use crate::{
    backup::Backup,
    blob::PART,
    blob_reader::BlobReader,
    bucket::{BlobParts, Bucket, Pieces},
    error::StoreError,
    log::{Log, StoreUsage},
    metrics::StoreMetrics,
    provider::Provider,
    reclaim::Ranking,
    replay::Index,
    writer::LogWriter,
};
