//! ```text
//! EXISTS key [key ...]
//! TOUCH key [key ...]
//! ```
//!
//! How many of the keys there are; a key that is named twice counts twice. Only `TOUCH` counts as a
//! use, which keeps a value from being evicted.

use bytes::Bytes;
use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use crate::{arguments::keys, error_reply::Answer};

pub(crate) async fn run(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let mut present = 0;
    for key in keys(&args[1..])? {
        present += i64::from(keyspace.stat(key).await?.is_some());
    }
    Ok(BytesFrame::Integer(present))
}

pub(crate) async fn touch(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let mut present = 0;
    for key in keys(&args[1..])? {
        present += i64::from(keyspace.find(key).await?.is_some());
    }
    Ok(BytesFrame::Integer(present))
}
