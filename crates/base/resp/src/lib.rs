//! RESP, the Redis serialization protocol, for servers and clients.
//!
//! ```text
//! *3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$5\r\nvalue\r\n    a request: an array of bulk strings
//! SET key "value"\r\n                              the same request in inline form
//! ```
//!
//! Requests are identical in RESP2 and RESP3. Of RESP3's reply types, only null, map and push are
//! used. RESP3 is supported because some clients request it on connecting and fail without it.
//!
//! A client encodes a [`request`], and reads a [`reply`] either completely or as a head followed by
//! streamed bytes.
//!
//! The crate `redis-protocol` only decodes complete frames, but a value can be larger than the
//! proxy is willing to buffer. This crate therefore has its own parser, which reports the length of
//! a large argument ([`Command::large`]) and leaves the command to stream or discard it. Replies
//! use the frame type of `redis-protocol`, but not its encoder or decoder: some bulk strings are
//! streamed, its encoder appends a zero byte to integers near powers of ten from 10^15 up, and its
//! decoder overflows the stack on deeply nested arrays. The tests compare both implementations.
//!
//! This crate does no I/O. In reading order:
//!
//! - `parser`: the command parser and its limits;
//! - `client_memory`: the memory budget shared by all connections;
//! - `inline` and `integer`: inline commands and Redis's integer syntax;
//! - `outbox`: the reply encoder;
//! - [`request`] and [`reply`]: the client-side request encoder and reply parser.
#![forbid(unsafe_code)]

mod client_memory;
mod error;
mod inline;
mod integer;
mod line;
mod outbox;
mod parser;
mod protocol;
pub mod reply;
pub mod request;

pub use client_memory::{CLAIM_MAX, ClientMemory, ITEM_COST, MemoryClaim, PeerLimits, cost};
pub use error::ProtocolError;
pub use integer::integer;
pub use outbox::Outbox;
pub use parser::{Command, Parser, STREAM_THRESHOLD};
pub use protocol::Protocol;
