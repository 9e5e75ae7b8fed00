//! ```text
//! DBSIZE
//! ```
//!
//! How many keys there are.

use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use crate::error_reply::Answer;

pub(crate) async fn run(keyspace: &Keyspace) -> Answer {
    Ok(BytesFrame::Integer(keyspace.len().await? as i64))
}
