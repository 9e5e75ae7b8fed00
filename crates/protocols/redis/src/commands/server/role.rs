//! ```text
//! ROLE
//! WAIT numreplicas timeout
//! ```
//!
//! The proxy has no replicas: it acknowledges a write once the members have it. So it tells a client
//! that waits for replicas at once that there is none, whatever the time-out.

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::integer,
    error_reply::{Answer, ErrorReply},
};

pub(crate) fn run() -> BytesFrame {
    BytesFrame::Array(vec![
        BytesFrame::BulkString("master".into()),
        BytesFrame::Integer(0),
        BytesFrame::Array(Vec::new()),
    ])
}

pub(crate) fn wait(args: &[Bytes]) -> Answer {
    integer(&args[1])?;
    match integer(&args[2]) {
        Ok(0..) => Ok(BytesFrame::Integer(0)),
        Ok(_) => Err(ErrorReply::text("ERR timeout is negative")),
        Err(_) => Err(ErrorReply::text(
            "ERR timeout is not an integer or out of range",
        )),
    }
}
