//! ```text
//! APPEND key value
//! SETRANGE key offset value
//! ```
//!
//! Both return the new length and keep the expiry. A gap between the old end and the offset is
//! filled with zeros; as in Redis, `SETRANGE` cannot grow a value beyond 512 MiB. A small value is
//! rewritten. For a large one, the cache usually writes only the new bytes.

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef};
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::{integer, key},
    error_reply::{Answer, ErrorReply},
    value::{
        splice,
        splice::{IN_PLACE, Segment},
    },
};

/// The maximum size to which an offset can grow a value. Without it, a tiny request could consume
/// any amount of the pool's memory.
pub(crate) const MAX_SIZE_BY_OFFSET: u64 = 512 << 20;

pub(crate) async fn append(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let (key, bytes) = (key(&args[1])?, &args[2]);
    let keyspace = keyspace.hold(std::slice::from_ref(key)).await;
    let value = keyspace.find(key).await?;
    let end = value.as_ref().map_or(0, ObjectRef::size);
    if value.is_some() && bytes.is_empty() {
        return Ok(BytesFrame::Integer(end as i64));
    }
    write(&keyspace, key, value, end, bytes).await
}

pub(crate) async fn set_range(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let (key, offset, bytes) = (key(&args[1])?, integer(&args[2])?, &args[3]);
    let offset =
        u64::try_from(offset).map_err(|_| ErrorReply::text("ERR offset is out of range"))?;
    let keyspace = keyspace.hold(std::slice::from_ref(key)).await;
    let value = keyspace.find(key).await?;
    let size = value.as_ref().map_or(0, ObjectRef::size);
    if bytes.is_empty() {
        return Ok(BytesFrame::Integer(size as i64));
    }
    let end = offset.saturating_add(bytes.len() as u64);
    if end > size.max(MAX_SIZE_BY_OFFSET) {
        return Err(ErrorReply::text(
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        ));
    }
    write(&keyspace, key, value, offset, bytes).await
}

/// Overwrites the value of `key` with `bytes` at `offset`. The caller must hold the key's lock.
pub(crate) async fn write(
    keyspace: &Keyspace,
    key: &Bytes,
    value: Option<ObjectRef>,
    offset: u64,
    bytes: &Bytes,
) -> Answer {
    let size = value.as_ref().map_or(0, ObjectRef::size);
    let end = offset.saturating_add(bytes.len() as u64);
    if let Some(value) = &value
        && keyspace.write_piece(key, value, offset, bytes).await?
    {
        return Ok(BytesFrame::Integer(size.max(end) as i64));
    }
    let parts = vec![
        Segment::Of(0..offset.min(size)),
        Segment::Zeros(offset.saturating_sub(size)),
        Segment::Bytes(bytes.clone()),
        Segment::Of(end.min(size)..size),
    ];
    let size = splice::store(keyspace, key, value, parts, IN_PLACE).await?;
    Ok(BytesFrame::Integer(size as i64))
}
