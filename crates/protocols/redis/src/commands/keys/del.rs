//! ```text
//! DEL key [key ...]
//! UNLINK key [key ...]
//! ```
//!
//! How many of the keys there were. The memory is freed in the background
//! either way.

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use crate::{arguments::keys, error_reply::Answer};

/// Keys that are deleted at the same time: a client may send all that it has.
const AT_ONCE: usize = 64;

pub(crate) async fn run(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let mut deleted = 0;
    for keys in keys(&args[1..])?.chunks(AT_ONCE) {
        for is_deleted in join_all(keys.iter().map(|key| keyspace.delete(key))).await {
            deleted += i64::from(is_deleted?);
        }
    }
    Ok(BytesFrame::Integer(deleted))
}
