//! ```text
//! TYPE key
//! ```
//!
//! `string`, or `none` if there is no such key.

use bytes::Bytes;
use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use crate::{arguments::key, error_reply::Answer};

pub(crate) async fn run(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let kind = match keyspace.stat(key(&args[1])?).await? {
        Some(_) => "string",
        None => "none",
    };
    Ok(BytesFrame::SimpleString(kind.into()))
}
