//! RESP connections. This crate knows no commands, and leaves the encoding to [`infinicache_resp`].
//!
//! A server reads commands from a [`Connection`] and queues replies on it. An argument that is too
//! large to buffer stays in the socket, and the command streams it as a [`Value`] or discards it.
//!
//! In reading order:
//!
//! - `server`: a server-side connection; `error`: its errors;
//! - `reader`: the read half and streamed values; `turns`: fairness between busy connections;
//! - `writer`: the write half; `received` and `timeouts`: stall detection;
//! - `shedder`: closes idle connections so that their clients move to another server;
//! - `replies`: a client-side reply reader that does not buffer values.
#![forbid(unsafe_code)]

mod error;
mod reader;
mod received;
mod replies;
mod server;
mod shedder;
mod timeouts;
mod turns;
mod writer;

pub use error::Error;
pub use reader::{Input, Value};
pub use replies::{ReceiveError, Replies};
pub use server::{Connection, ConnectionParts};
pub use shedder::{ClientSlot, ShedRequest, Shedder};
pub use timeouts::Timeouts;
pub use turns::Turns;
pub use writer::{Output, Writer};
