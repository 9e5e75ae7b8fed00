//! ```text
//! TTL key
//! PTTL key
//! ```
//!
//! The seconds or milliseconds until a key expires: -1 if it never does, -2 if
//! there is no such key.

use bytes::Bytes;
use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::{TimeUnit, key},
    error_reply::Answer,
};

pub(crate) async fn run(keyspace: &Keyspace, unit: TimeUnit, args: &[Bytes]) -> Answer {
    let left = match keyspace.stat(key(&args[1])?).await? {
        None => -2,
        Some(stat) => match stat.expires_at {
            None => -1,
            Some(at) => in_unit(at.saturating_sub(keyspace.now()), unit),
        },
    };
    Ok(BytesFrame::Integer(left))
}

pub(crate) async fn expire_time(keyspace: &Keyspace, unit: TimeUnit, args: &[Bytes]) -> Answer {
    let at = match keyspace.stat(key(&args[1])?).await? {
        None => -2,
        Some(stat) => stat.expires_at.map_or(-1, |at| in_unit(at, unit)),
    };
    Ok(BytesFrame::Integer(at))
}

fn in_unit(milliseconds: u64, unit: TimeUnit) -> i64 {
    match unit {
        // Rounded, as Redis does, so that a TTL that was just set reads as it was set.
        TimeUnit::Seconds => (milliseconds.saturating_add(500) / 1000) as i64,
        TimeUnit::Milliseconds => milliseconds as i64,
    }
}
