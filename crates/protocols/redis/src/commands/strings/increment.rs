//! ```text
//! INCR key            INCRBY key increment    INCRBYFLOAT key increment
//! DECR key            DECRBY key decrement
//! ```
//!
//! Returns the new number. A missing key counts as 0, and an existing expiry is kept.

use bytes::Bytes;
use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use super::{decimal, decimal::Decimal};
use crate::{
    arguments::{MAX_INTEGER_LEN, integer, key},
    error_reply::{Answer, ErrorReply},
    table::spec::Increment,
    value::{read, splice::IN_PLACE},
};

const NOT_A_FLOAT: ErrorReply = ErrorReply::text("ERR value is not a valid float");

pub(crate) async fn run(keyspace: &Keyspace, step: Increment, args: &[Bytes]) -> Answer {
    let key = key(&args[1])?;
    let by = match step {
        Increment::Up => 1,
        Increment::Down => -1,
        Increment::UpBy => integer(&args[2])?,
        Increment::DownBy => integer(&args[2])?
            .checked_neg()
            .ok_or(ErrorReply::text("ERR decrement would overflow"))?,
    };
    let keyspace = keyspace.hold(std::slice::from_ref(key)).await;
    let number = match current(&keyspace, key, MAX_INTEGER_LEN).await? {
        Some(text) => integer(&text.ok_or(ErrorReply::NOT_AN_INTEGER)?)?,
        None => 0,
    };
    let sum = number.checked_add(by);
    let sum = sum.ok_or(ErrorReply::text(
        "ERR increment or decrement would overflow",
    ))?;
    keyspace.put(key, sum.to_string().into(), IN_PLACE).await?;
    Ok(BytesFrame::Integer(sum))
}

pub(crate) async fn run_float(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let key = key(&args[1])?;
    let keyspace = keyspace.hold(std::slice::from_ref(key)).await;
    let number = match current(&keyspace, key, decimal::MAX_LEN as u64).await? {
        Some(text) => Decimal::parse(&text.ok_or(NOT_A_FLOAT)?).ok_or(NOT_A_FLOAT)?,
        None => Decimal::ZERO,
    };
    let by = Decimal::parse(&args[2]).ok_or(NOT_A_FLOAT)?;
    let sum = number.plus(by);
    let sum = sum.ok_or(ErrorReply::text(
        "ERR increment would produce NaN or Infinity",
    ))?;
    let text = Bytes::from(sum.to_string());
    keyspace.put(key, text.clone(), IN_PLACE).await?;
    Ok(BytesFrame::BulkString(text))
}

/// Reads the value of `key`. Returns `None` if it is missing, `Some(None)` if it is too long.
async fn current(
    keyspace: &Keyspace,
    key: &Bytes,
    longest: u64,
) -> Result<Option<Option<Bytes>>, ErrorReply> {
    let Some(value) = keyspace.find(key).await? else {
        return Ok(None);
    };
    if value.size() > longest {
        return Ok(Some(None));
    }
    Ok(read::all(keyspace, value).await?.map(Some))
}
