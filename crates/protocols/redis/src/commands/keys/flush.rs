//! ```text
//! FLUSHALL [ASYNC | SYNC]
//! FLUSHDB [ASYNC | SYNC]
//! ```
//!
//! Removes every key, of all databases or of the one that is selected. With `ASYNC` the reply does not
//! wait until the nodes have deleted the values.

use bytes::Bytes;
use infinicache_cache::{ClearScope, Keyspace};

use crate::{
    arguments::word,
    error_reply::{Answer, ErrorReply},
    session::reply::ok,
};

pub(crate) async fn run(keyspace: &Keyspace, scope: ClearScope, args: &[Bytes]) -> Answer {
    match &args[1..] {
        [] => keyspace.clear(scope).await?,
        [mode] if word(mode) == "SYNC" => keyspace.clear(scope).await?,
        [mode] if word(mode) == "ASYNC" => keyspace.clear_in_background(scope).await?,
        _ => return Err(ErrorReply::SYNTAX),
    }
    Ok(ok())
}
