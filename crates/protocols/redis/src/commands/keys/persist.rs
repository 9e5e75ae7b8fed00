//! ```text
//! PERSIST key
//! ```
//!
//! 1 if the key would have expired and now never does, else 0.

use bytes::Bytes;
use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use crate::{arguments::key, error_reply::Answer};

pub(crate) async fn run(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let key = key(&args[1])?;
    let keyspace = keyspace.hold(std::slice::from_ref(key)).await;
    let found = keyspace.stat(key).await?;
    let expires = found.is_some_and(|found| found.expires_at.is_some());
    let cleared = expires && keyspace.set_expiry(key, None).await?;
    Ok(BytesFrame::Integer(i64::from(cleared)))
}
