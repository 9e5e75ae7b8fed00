//! The algorithms that write, read and rebuild erasure-coded values.
//!
//! They are generic over two traits: a [`Pool`] decides where chunks are stored, and a [`NodeLink`]
//! transfers units to and from one node. The proxy implements both to serve Redis clients. The
//! smart client implements both to encode and place values itself. This crate does not know how
//! nodes are woken or how metadata is stored.
//!
//! In reading order:
//!
//! - [`pool`] and [`link`]: the two traits;
//! - [`placement`]: choosing the nodes for a value;
//! - [`source`] and [`mod@write`]: writing a value;
//! - `stripe` and [`read`]: reading a value from any k of its chunks;
//! - [`hot_cache`]: copies of popular stripes in the reader's process;
//! - [`read_retry`]: the retry policy for reads;
//! - [`rebuild`]: reconstructing lost chunks;
//! - [`latency`] and [`adaptive_timeout`]: slow members, hedging and timeouts;
//! - [`budget`]: the limit on buffer memory;
//! - [`mux`]: a multiplexed link over TCP.
#![forbid(unsafe_code)]

pub mod adaptive_timeout;
pub mod budget;
pub mod error;
pub mod hot_cache;
mod in_flight;
pub mod latency;
pub mod link;
pub mod mux;
pub mod placement;
pub mod pool;
pub mod read;
pub mod read_retry;
pub mod rebuild;
pub mod source;
mod stripe;
mod unit;
pub mod write;

pub use adaptive_timeout::AdaptiveTimeout;
pub use budget::{Budget, Reservation};
pub use error::{Error, Refusal};
pub use hot_cache::{HotCache, HotCacheStats};
pub use infinicache_erasure::Code;
pub use infinicache_wire::{Condition, Expiry, Version, WriteOptions};
pub use infinicache_zero_copy::loan::{Loan, addresses, receive_in_place, receive_only_at};
pub use latency::LatencyTracker;
pub use link::NodeLink;
pub use mux::{Mux, MuxLink, ask_at_once};
pub use pool::{CommitOutcome, Holders, Incident, Pool};
pub use read::Reader;
pub use read_retry::{ReadError, ReadRetry, retry_pauses};
pub use source::{DynSource, Pieces, Source, Stream, zeros};
pub use unit::full_node_pauses;
pub use write::{
    Upload,
    duplicate::duplicate,
    handover::{hand_over, take_over},
    upload, upload_dyn,
};
