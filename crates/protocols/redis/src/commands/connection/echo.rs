//! ```text
//! ECHO message
//! ```
//!
//! The message.

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame;

use crate::error_reply::Answer;

pub(crate) fn run(args: &[Bytes]) -> Answer {
    Ok(BytesFrame::BulkString(args[1].clone()))
}
