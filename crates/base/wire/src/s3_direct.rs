//! The extensions of S3 with which a client exchanges an object's bytes with the nodes.
//!
//! The gateway may answer GetObject with `ic-direct=1` with the extents at the start of the range,
//! each with its routes, instead of the bytes. That response has the status 200 and the header
//! [`LOCATED`]. A range that is not cached, or has at most [`MAX_INLINE_BYTES`], gets the ordinary
//! response. A mirror answers a request for one range in the same way.
//!
//! In PutObject and UploadPart, both bodies are concurrent streams of messages:
//!
//! ```text
//!  client                             gateway
//!    |-- PUT /bucket/key?ic-direct=SIZE -->|
//!    |<- 200, Opened ----------------------|
//!    |-- Reserve ------------------------->|  before it sends more units to the nodes
//!    |<- Reserved -------------------------|
//!    |-- Commit, end of the body --------->|
//!    |<- Stored or Failed -----------------|
//! ```
//!
//! Each message, and the list of extents, is a line of JSON, such as `{"reserve":1048576}` or
//! `"commit"`. The gateway runs `IC.OPEN`, `IC.RESERVE` and `IC.COMMIT` for the client, and aborts the
//! write if the request ends in any other way.
//!
//! While a write waits, the gateway sends a space every 5 s. An error then arrives as
//! [`WriteReply::Failed`], because the status has been sent. A gateway that needs the bytes replies
//! 501, and so does an older one. The client then sends an ordinary request.

use std::io;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{control::Opened, json, pages::PAGE_BYTES};

/// The query parameter that asks for a direct transfer. Its value is the size of a write, or 1.
pub const PARAMETER: &str = "ic-direct";

/// The query parameter with which release 0.4.0 presents a [ticket](crate::ticket::TicketId) from a gateway of that
/// release. The reply is 501.
pub const TICKET_PARAMETER: &str = "ic-ticket";

/// The header of a response that has extents instead of bytes. Its value is the object's size.
pub const LOCATED: &str = "x-infinicache-located";

/// The header of a read whose client will continue up to this offset. If the response has extents, it may
/// also have the following ones, up to [`MAX_LOCATED_BYTES`], which then count as read.
pub const LOCATE_UNTIL: &str = "x-infinicache-locate-until";

/// The header of a `HEAD` request with the [ranges](crate::transfers::encode_ranges) that its client will read.
pub const WILL_READ: &str = "x-infinicache-will-read";

/// The header of the response to that request, with the object's [`Warming`](crate::transfers::Warming).
pub const WARMING: &str = "x-infinicache-warming";

/// The header of a listing that omits no object because of an eviction: its prefix has an origin, or never evicts.
pub const EXHAUSTIVE: &str = "x-infinicache-exhaustive";

/// The query parameter that asks for a bucket's [`Pending`](crate::write_back::Pending) writes, or `null`. It has
/// no value, so that older gateways refuse it. `prefix` and `before` select the writes: with the `before` of an
/// earlier reply, later writes do not count.
pub const UNFLUSHED_PARAMETER: &str = "ic-unflushed";

/// The length up to which sending a range costs less than locating it for the client.
pub const MAX_INLINE_BYTES: u64 = 256 << 10;

/// The most bytes that one request locates. 128 hosts at the speed of 64 links then send 750 each second.
pub const MAX_LOCATED_BYTES: u64 = 1 << 30;

/// The command that asks a Redis port for the S3 port of the same process. It needs no login.
pub const PORT_COMMAND: &str = "IC.S3PORT";

/// The start of the reply to [`PORT_COMMAND`], which the port follows.
pub const PORT_PREFIX: &str = "S3PORT ";

/// A client's message during a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteRequest {
    /// Reserves space for this many bytes in total.
    Reserve(u64),
    /// The nodes have acknowledged all units.
    Commit,
}

/// A gateway's message during a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteReply {
    /// The client may send its units.
    Opened(Opened),
    /// This many bytes are reserved in total.
    Reserved(u64),
    /// The object or part is stored, and has this ETag.
    Stored(String),
    /// The request has failed.
    Failed {
        /// The HTTP status of the error.
        status: u16,
        /// S3's error document.
        document: String,
    },
}

/// Returns whether a gateway [reports](crate::read_sources) a read of `length` bytes of an object of `size` bytes.
pub fn is_long_read(size: u64, length: u64) -> bool {
    size > PAGE_BYTES && length > MAX_INLINE_BYTES
}

/// Returns the reply to [`PORT_COMMAND`]. Like a redirection it is an error, which is the only kind
/// of reply that a front can insert.
pub fn port_reply(port: Option<u16>) -> String {
    match port {
        Some(port) => format!("{PORT_PREFIX}{port}"),
        None => "ERR this server has no S3 port; start it with --bucket".into(),
    }
}

/// Returns the line for `message`.
pub fn encode(message: &impl Serialize) -> Bytes {
    json::to_line(message).into()
}

/// Removes the first message from `input`, if it is complete.
///
/// # Errors
///
/// Fails if the message is invalid, or longer than `limit` bytes.
pub fn decode<T: DeserializeOwned>(input: &mut BytesMut, limit: usize) -> io::Result<Option<T>> {
    match input.iter().take(limit).position(|it| *it == b'\n') {
        Some(end) => Ok(Some(serde_json::from_slice(&input.split_to(end + 1))?)),
        None if input.len() < limit => Ok(None),
        None => {
            let text = format!("a message is longer than {limit} bytes");
            Err(io::Error::new(io::ErrorKind::InvalidData, text))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn long_or_invalid_message_is_an_error() {
        for text in ["                ", "\n", "{\"reserve\":-1}\n"] {
            assert!(decode::<WriteRequest>(&mut text.into(), 16).is_err());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn messages_survive_any_fragmentation(etag in "[\n\r\"aé]{0,9}", bytes: u64, step in 1..40usize) {
            let sent = [WriteReply::Stored(etag), WriteReply::Reserved(bytes)];
            let mut input = BytesMut::new();
            let mut received = Vec::<WriteReply>::new();
            for piece in sent.each_ref().map(encode).concat().chunks(step) {
                input.extend_from_slice(piece);
                while let Some(message) = decode(&mut input, 64).unwrap() {
                    received.push(message);
                }
            }
            prop_assert_eq!(received, sent);
        }
    }
}
