//! ```text
//! MGET key [key ...]
//! ```
//!
//! The values of all keys as they were at one moment, null for those that have none. Large ones are
//! sent one after the other.

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef};
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::keys,
    dispatch::outcome::{Done, Outcome, ToSend},
    error_reply::ErrorReply,
};

/// So many bytes that are at hand are answered at once.
const AT_ONCE: u64 = 64 << 10;

pub(crate) async fn run(keyspace: &Keyspace, args: &[Bytes]) -> Result<Outcome, ErrorReply> {
    let found = keyspace.find_all(keys(&args[1..])?).await?;
    let size: u64 = found.iter().flatten().map(ObjectRef::size).sum();
    if size <= AT_ONCE {
        let frame = |value: &Option<ObjectRef>| match value {
            Some(value) => keyspace
                .at_hand(value, 0..value.size())
                .map(BytesFrame::BulkString),
            None => Some(BytesFrame::Null),
        };
        if let Some(frames) = found.iter().map(frame).collect() {
            let done = Done::answered(Ok(BytesFrame::Array(frames).into()));
            return Ok(Outcome::Done(Done {
                moved: size,
                ..done
            }));
        }
    }
    Ok(Outcome::Value {
        value: ToSend::Many(found),
        moved: 0,
        hit: None,
    })
}
