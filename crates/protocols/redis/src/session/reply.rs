//! The reply to a command, and what the connection does next.

use bytes::Bytes;
use infinicache_resp::ITEM_COST;
use redis_protocol::resp2::types::BytesFrame;

/// A successful reply to a command.
#[derive(Debug)]
pub(crate) enum Reply {
    Frame(BytesFrame),
    /// A map, as an array of alternating names and values.
    Map(BytesFrame),
    /// An array of maps.
    Maps(Vec<BytesFrame>),
    /// Any number of pushes, which are sent even if the client has turned replies off.
    Pushes(Vec<BytesFrame>),
    /// The header of an array with this many elements, which are queued separately.
    Elements(usize),
    /// The null array.
    NoArray,
}

impl From<BytesFrame> for Reply {
    fn from(frame: BytesFrame) -> Self {
        Self::Frame(frame)
    }
}

impl Reply {
    /// Returns the approximate memory use of the reply, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Frame(frame) | Self::Map(frame) => bytes(frame),
            Self::Maps(frames) | Self::Pushes(frames) => frames.iter().map(bytes).sum(),
            Self::Elements(_) | Self::NoArray => 0,
        }
    }
}

fn bytes(frame: &BytesFrame) -> usize {
    match frame {
        BytesFrame::SimpleString(bytes) | BytesFrame::BulkString(bytes) => bytes.len(),
        BytesFrame::Error(text) => text.len(),
        BytesFrame::Array(items) => items.iter().map(|item| ITEM_COST + bytes(item)).sum(),
        BytesFrame::Integer(_) | BytesFrame::Null => 0,
    }
}

/// Returns the `OK` reply.
pub(crate) fn ok() -> BytesFrame {
    BytesFrame::SimpleString("OK".into())
}

/// Returns `text` as a bulk string.
pub(crate) fn bulk(text: &str) -> BytesFrame {
    BytesFrame::BulkString(Bytes::copy_from_slice(text.as_bytes()))
}

/// Formats bytes as lowercase hexadecimal.
pub(crate) fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The action of a connection after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    /// Read the next command.
    Continue,
    /// Read the next command. This one was served from the proxy's memory.
    Immediate,
    /// Close once all replies are sent.
    Close,
    /// Close once all replies are sent. The client's front resumes the session on another proxy.
    Away,
    /// Close immediately, because the peer is not a valid Redis client.
    HangUp,
    /// Hand the socket to the relay once all replies are sent. It no longer carries RESP.
    Takeover,
}
