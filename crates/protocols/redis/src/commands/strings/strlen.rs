//! ```text
//! STRLEN key
//! ```
//!
//! The length of the value; 0 if there is none.

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::key,
    error_reply::Answer,
    store::{Store, StoredValue},
};

pub(crate) async fn run(store: &impl Store, args: &[Bytes]) -> Answer {
    let found = store.find(key(&args[1])?).await?;
    let size = found.map_or(0, |found| found.size());
    Ok(BytesFrame::Integer(size as i64))
}
