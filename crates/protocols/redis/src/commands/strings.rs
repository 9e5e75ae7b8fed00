//! String commands. The larger ones have their own modules.

pub(crate) mod comparison;
pub(crate) mod decimal;
pub(crate) mod edit;
pub(crate) mod getdel;
pub(crate) mod increment;
pub(crate) mod lcs;
pub(crate) mod mset;
pub(crate) mod set;
pub(crate) mod set_options;

use std::{hash::Hasher, ops::ControlFlow};

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef};
use infinicache_wire::pages::Offsets;
use redis_protocol::resp2::types::BytesFrame;
use twox_hash::XxHash3_64;

use crate::{
    arguments::{integer, key, keys},
    dispatch::outcome::{Done, Outcome, ToSend},
    error_reply::{Answer, ErrorReply},
    value::{
        read,
        read::{Part, Read},
    },
};

/// ```text
/// GET key
/// ```
///
/// Parses `GET`, which returns the value or null. A lost value is a miss.
pub(crate) fn parse_get(args: &[Bytes]) -> Result<Read<'_>, ErrorReply> {
    Ok(Read {
        key: key(&args[1])?,
        part: Part::All,
    })
}

/// ```text
/// GETRANGE key start end
/// ```
///
/// Parses `GETRANGE`, which returns the bytes from `start` to `end` inclusive. Negative offsets
/// count from the end of the value. Only the stripes that contain the range are read.
pub(crate) fn parse_getrange(args: &[Bytes]) -> Result<Read<'_>, ErrorReply> {
    let part = Part::Between(integer(&args[2])?, integer(&args[3])?);
    Ok(Read {
        key: key(&args[1])?,
        part,
    })
}

/// The maximum total size of cached values that `MGET` returns in one frame, without streaming.
const MAX_UNSTREAMED_MGET_BYTES: u64 = 64 << 10;

/// ```text
/// MGET key [key ...]
/// ```
///
/// Returns an atomic snapshot of the values, with null for missing keys. Large values are
/// streamed.
pub(crate) async fn mget(keyspace: &Keyspace, args: &[Bytes]) -> Result<Outcome, ErrorReply> {
    let found = keyspace.find_all(keys(&args[1..])?).await?;
    let size: u64 = found.iter().flatten().map(ObjectRef::size).sum();
    if size <= MAX_UNSTREAMED_MGET_BYTES {
        let frame = |value: &Option<ObjectRef>| match value {
            Some(value) => keyspace
                .cached_bytes(value, 0..value.size())
                .map(BytesFrame::BulkString),
            None => Some(BytesFrame::Null),
        };
        if let Some(frames) = found.iter().map(frame).collect() {
            let done = Done::answered(Ok(BytesFrame::Array(frames).into()));
            return Ok(Outcome::Done(Done {
                moved: size,
                ..done
            }));
        }
    }
    Ok(Outcome::Value {
        value: ToSend::Many(found),
        moved: 0,
        hit: None,
    })
}

/// ```text
/// STRLEN key
/// ```
///
/// Returns the length of the value, or 0 if the key does not exist.
pub(crate) async fn strlen(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let found = keyspace.find_part(key(&args[1])?, Offsets::NONE).await?;
    let size = found.map_or(0, |found| found.size());
    Ok(BytesFrame::Integer(size as i64))
}

/// The number of hexadecimal digits in a digest.
pub(crate) const DIGEST_DIGITS: usize = 16;

/// ```text
/// DIGEST key
/// ```
///
/// Returns the unseeded 64-bit XXH3 of the value as 16 lowercase hexadecimal digits. Clients use it
/// to detect changes without fetching the value.
pub(crate) async fn digest(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let Some(value) = keyspace.find(key(&args[1])?).await? else {
        return Ok(BytesFrame::Null);
    };
    let digest = digest_of(keyspace, value).await?;
    Ok(BytesFrame::BulkString(digest.into()))
}

/// Reads `value` and computes its digest.
pub(crate) async fn digest_of(keyspace: &Keyspace, value: ObjectRef) -> Result<String, ErrorReply> {
    let mut hasher = XxHash3_64::new();
    let all = 0..value.size();
    read::each_piece(keyspace, value, all, |piece| {
        hasher.write(piece);
        ControlFlow::Continue(())
    })
    .await?;
    Ok(format!("{:0DIGEST_DIGITS$x}", hasher.finish()))
}
