//! A connection that speaks RESP. It knows no command, and leaves the format to [`infinicache_resp`].
//!
//! A server takes commands from a [`Connection`] and queues replies on it. An argument that is too large
//! to be held stays in the socket: the command reads it as a [`Value`], or has it thrown away.
//!
//! In reading order:
//!
//! - `server`: both halves of a server's connection; `error`: why it ends;
//! - `reader`: the receiving half, and a value as a stream; `turns`: which peer it reads on when many
//!   send much;
//! - `writer`: the sending half; `received` and `timeouts`: when a peer has stalled;
//! - `shedder`: which connections close so that their clients move to another server;
//! - `replies`: the receiving half of a client that holds no values.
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
