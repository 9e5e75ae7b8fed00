//! What is replied to a command, and whether the connection goes on.

use bytes::Bytes;
use infinicache_resp::ITEM_COST;
use redis_protocol::resp2::types::BytesFrame;

/// What is replied to a command.
#[derive(Debug)]
pub(crate) enum Reply {
    Frame(BytesFrame),
    /// Names and values in turn.
    Map(BytesFrame),
    /// An array of these.
    Maps(Vec<BytesFrame>),
    /// Any number of pushes, which come whether the client wants replies or not.
    Pushes(Vec<BytesFrame>),
    /// An array, of which so many elements follow.
    Elements(usize),
    /// What stands for no array.
    NoArray,
}

impl From<BytesFrame> for Reply {
    fn from(frame: BytesFrame) -> Self {
        Self::Frame(frame)
    }
}

impl Reply {
    /// Bytes that it takes.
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

/// What most commands are replied to that tell nothing.
pub(crate) fn ok() -> BytesFrame {
    BytesFrame::SimpleString("OK".into())
}

/// A text as a bulk string.
pub(crate) fn bulk(text: &str) -> BytesFrame {
    BytesFrame::BulkString(Bytes::copy_from_slice(text.as_bytes()))
}

/// Bytes as digits, two for each.
pub(crate) fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// What becomes of a connection after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    /// It takes the next command.
    Continue,
    /// It takes the next command; this one was answered with what was at hand.
    Immediate,
    /// It is closed once all replies are sent.
    Close,
    /// It is closed once all replies are sent: the client's front goes on elsewhere.
    Away,
    /// It is closed at once: what is sent on it is not meant for Redis.
    HangUp,
    /// It is not RESP any more: the socket goes to the server's take-over once
    /// all replies are sent.
    Takeover,
}
