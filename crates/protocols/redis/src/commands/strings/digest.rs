//! ```text
//! DIGEST key
//! ```
//!
//! The digest of a value, by which clients tell whether it is still the one that they know without
//! reading it: its XXH3 of 64 bits, without a seed, as 16 hexadecimal digits in lower case.

use std::{hash::Hasher, ops::ControlFlow};

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef};
use redis_protocol::resp2::types::BytesFrame;
use twox_hash::XxHash3_64;

use crate::{
    arguments::key,
    error_reply::{Answer, ErrorReply},
    value::read,
};

/// The length of a digest.
pub(crate) const DIGITS: usize = 16;

pub(crate) async fn run(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let Some(value) = keyspace.find(key(&args[1])?).await? else {
        return Ok(BytesFrame::Null);
    };
    let digest = of(keyspace, value).await?;
    Ok(BytesFrame::BulkString(digest.into()))
}

/// The digest of a value that was found.
pub(crate) async fn of(keyspace: &Keyspace, value: ObjectRef) -> Result<String, ErrorReply> {
    let mut hasher = XxHash3_64::new();
    let all = 0..value.size();
    read::each_piece(keyspace, value, all, |piece| {
        hasher.write(piece);
        ControlFlow::Continue(())
    })
    .await?;
    Ok(format!("{:0DIGITS$x}", hasher.finish()))
}
