//! ```text
//! TYPE key
//! ```
//!
//! `string`, or `none` if there is no such key.

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame;

use crate::{arguments::key, error_reply::Answer, store::Store};

pub(crate) async fn run(store: &impl Store, args: &[Bytes]) -> Answer {
    let kind = match store.stat(key(&args[1])?).await? {
        Some(_) => "string",
        None => "none",
    };
    Ok(BytesFrame::SimpleString(kind.into()))
}
