//! ```text
//! PERSIST key
//! ```
//!
//! 1 if the key would have expired and now never does, else 0.

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame;

use crate::{arguments::key, error_reply::Answer, store::Store};

pub(crate) async fn run(store: &impl Store, args: &[Bytes]) -> Answer {
    let key = key(&args[1])?;
    let store = store.hold(std::slice::from_ref(key)).await;
    let found = store.stat(key).await?;
    let expires = found.is_some_and(|found| found.expires_at.is_some());
    let cleared = expires && store.set_expiry(key, None).await?;
    Ok(BytesFrame::Integer(i64::from(cleared)))
}
