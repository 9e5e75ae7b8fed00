//! ```text
//! STRLEN key
//! ```
//!
//! The length of the value; 0 if there is none.

use bytes::Bytes;
use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use crate::{arguments::key, error_reply::Answer};

pub(crate) async fn run(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let found = keyspace.find(key(&args[1])?).await?;
    let size = found.map_or(0, |found| found.size());
    Ok(BytesFrame::Integer(size as i64))
}
