//! What the S3 gateway and the mirrors share: an HTTP server, and access to the cache.
//!
//! ```text
//! client ── HTTP ──▶ serve ──▶ Handler ──▶ Store ──▶ leader    lookups and commits
//!                                            └─────▶ nodes     bytes
//! ```
//!
//! This crate knows no API on top of HTTP. In reading order:
//!
//! - `server`: accepts connections and enforces their limits; `transport`: one connection's socket;
//! - `announcement`: names the ports of the process to the client library;
//! - `heartbeat`: keeps a client waiting for a response;
//! - `body`: the bodies of requests and responses;
//! - `range` and `conditions`: the `Range` and `If-*` headers;
//! - `store`: finds, writes and deletes values; `source`: the bytes of a write;
//! - `direct_upload`: a write whose client sends the bytes to the nodes;
//! - `located`: a read whose client gets the bytes from the nodes;
//! - `object`: reads a value, also across a failover; `provenance`: says where its bytes came from;
//! - `metrics`: counts connections, requests and bytes; `active_request`: times a request, and logs it.
#![forbid(unsafe_code)]

mod active_request;
mod announcement;
mod body;
mod conditions;
mod direct_upload;
mod heartbeat;
mod located;
mod metrics;
mod object;
mod provenance;
mod range;
mod server;
mod source;
mod store;
mod transport;
mod uncommitted;

pub use infinicache_remote::{ReadFailure, batch};

pub use crate::{
    announcement::Announcement,
    body::{Body, ByteStream},
    conditions::{Conditions, Precondition, etag_matches, http_date},
    direct_upload::DirectUpload,
    heartbeat::Heartbeat,
    located::{direct_read, locate_until, located_bytes, set_extents},
    metrics::{BatchStatuses, HttpMetrics},
    object::Object,
    provenance::Provenance,
    range::{ByteRange, content_range},
    server::{Handler, MAX_HEADER_BYTES, Request, Response, ServerOptions, serve},
    store::{Store, UploadFailure},
    uncommitted::Uncommitted,
};
