//! Generic key commands. The larger ones have their own modules.

pub(crate) mod dump;
pub(crate) mod expire;
pub(crate) mod memory;
pub(crate) mod object;
pub(crate) mod rdb;
pub(crate) mod rename;
pub(crate) mod scan;

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_cache::{ClearScope, Keyspace};
use infinicache_wire::pages::Offsets;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::{key, keys, word},
    error_reply::{Answer, ErrorReply},
    session::reply::ok,
};

/// The maximum number of concurrent deletions per command, which may name any number of keys.
const MAX_CONCURRENT_DELETES: usize = 64;

/// ```text
/// DEL key [key ...]
/// UNLINK key [key ...]
/// ```
///
/// Returns the number of keys deleted. Both commands free the memory in the background.
pub(crate) async fn del(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let mut deleted = 0;
    for keys in keys(&args[1..])?.chunks(MAX_CONCURRENT_DELETES) {
        for is_deleted in join_all(keys.iter().map(|key| keyspace.delete(key))).await {
            deleted += i64::from(is_deleted?);
        }
    }
    Ok(BytesFrame::Integer(deleted))
}

/// ```text
/// EXISTS key [key ...]
/// TOUCH key [key ...]
/// ```
///
/// Returns the number of keys that exist. A key named twice counts twice. Only `TOUCH` counts as an
/// access for eviction.
pub(crate) async fn exists(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let mut present = 0;
    for key in keys(&args[1..])? {
        present += i64::from(keyspace.stat(key).await?.is_some());
    }
    Ok(BytesFrame::Integer(present))
}

pub(crate) async fn touch(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let mut present = 0;
    for key in keys(&args[1..])? {
        present += i64::from(keyspace.find_part(key, Offsets::NONE).await?.is_some());
    }
    Ok(BytesFrame::Integer(present))
}

/// ```text
/// TYPE key
/// ```
///
/// Returns `string`, or `none` if the key does not exist.
pub(crate) async fn key_type(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let kind = match keyspace.stat(key(&args[1])?).await? {
        Some(_) => "string",
        None => "none",
    };
    Ok(BytesFrame::SimpleString(kind.into()))
}

/// ```text
/// DBSIZE
/// ```
///
/// Returns the number of keys.
pub(crate) async fn dbsize(keyspace: &Keyspace) -> Answer {
    Ok(BytesFrame::Integer(keyspace.key_count().await? as i64))
}

/// ```text
/// FLUSHALL [ASYNC | SYNC]
/// FLUSHDB [ASYNC | SYNC]
/// ```
///
/// Removes every key from all databases or from the selected one. With `ASYNC`, replies without
/// waiting for the nodes to delete the values.
pub(crate) async fn flush(keyspace: &Keyspace, scope: ClearScope, args: &[Bytes]) -> Answer {
    match &args[1..] {
        [] => keyspace.clear(scope).await?,
        [mode] if word(mode) == "SYNC" => keyspace.clear(scope).await?,
        [mode] if word(mode) == "ASYNC" => keyspace.clear_in_background(scope).await?,
        _ => return Err(ErrorReply::SYNTAX),
    }
    Ok(ok())
}
