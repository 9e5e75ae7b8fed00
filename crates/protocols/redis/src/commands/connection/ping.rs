//! ```text
//! PING [message]
//! ```
//!
//! `PONG`, or the message.

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame;

use crate::error_reply::{Answer, ErrorReply};

pub(crate) fn run(args: &[Bytes]) -> Answer {
    match args {
        [_] => Ok(BytesFrame::SimpleString("PONG".into())),
        [_, message] => Ok(BytesFrame::BulkString(message.clone())),
        _ => Err(ErrorReply::arity("ping")),
    }
}
