//! ```text
//! FLUSHALL [ASYNC | SYNC]
//! FLUSHDB [ASYNC | SYNC]
//! ```
//!
//! Removes every key, of all databases or of the one that is selected. With `ASYNC` the reply does not
//! wait until the nodes have deleted the values.

use bytes::Bytes;

use crate::{
    arguments::word,
    error_reply::{Answer, ErrorReply},
    session::reply::ok,
    store::{ClearScope, Store},
};

pub(crate) async fn run(store: &impl Store, scope: ClearScope, args: &[Bytes]) -> Answer {
    match &args[1..] {
        [] => store.clear(scope).await?,
        [mode] if word(mode) == "SYNC" => store.clear(scope).await?,
        [mode] if word(mode) == "ASYNC" => store.clear_in_background(scope).await?,
        _ => return Err(ErrorReply::SYNTAX),
    }
    Ok(ok())
}
