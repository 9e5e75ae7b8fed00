//! ```text
//! DBSIZE
//! ```
//!
//! How many keys there are.

use redis_protocol::resp2::types::BytesFrame;

use crate::{error_reply::Answer, store::Store};

pub(crate) async fn run(store: &impl Store) -> Answer {
    Ok(BytesFrame::Integer(store.len().await? as i64))
}
