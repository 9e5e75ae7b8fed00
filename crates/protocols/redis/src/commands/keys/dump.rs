//! ```text
//! DUMP key
//! RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
//! ```
//!
//! Serializes values in the [Redis format](super::rdb), so payloads can be exchanged with Redis in
//! both directions, including through its `MIGRATE`. The value is buffered in memory and limited to
//! 1 MiB; use `GET` and `SET` for larger ones.

use bytes::Bytes;
use infinicache_cache::{Keyspace, SetOutcome};
use infinicache_engine::{Condition, Expiry, WriteOptions};
use redis_protocol::resp2::types::BytesFrame;

use super::{rdb, rdb::RdbError};
use crate::{
    arguments::{integer, key, word},
    error_reply::{Answer, ErrorReply},
    session::reply::ok,
    value::read,
};

/// The maximum size of a value, in bytes.
const MAX_VALUE_BYTES: usize = 1 << 20;

const BUSY: ErrorReply = ErrorReply::text("BUSYKEY Target key name already exists.");

pub(crate) async fn dump(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let Some(value) = keyspace.find(key(&args[1])?).await? else {
        return Ok(BytesFrame::Null);
    };
    if value.size() > MAX_VALUE_BYTES as u64 {
        return Err(RdbError::TooLong.into());
    }
    let text = read::all(keyspace, value).await?;
    let payload = text.map(|text| rdb::write(&text));
    Ok(payload.map_or(BytesFrame::Null, |it| BytesFrame::BulkString(it.into())))
}

#[derive(Clone, Copy, Debug, Default)]
struct RestoreOptions {
    replaces: bool,
    /// True if the TTL is a Unix timestamp (`ABSTTL`).
    is_absolute: bool,
}

pub(crate) async fn restore(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let options = parse(&args[4..])?;
    let key = key(&args[1])?;
    let keyspace = keyspace.hold(std::slice::from_ref(key)).await;
    if !options.replaces && keyspace.find(key).await?.is_some() {
        return Err(BUSY);
    }
    let ttl = u64::try_from(integer(&args[2])?)
        .map_err(|_| ErrorReply::text("ERR Invalid TTL value, must be >= 0"))?;
    let value = rdb::read(&args[3], MAX_VALUE_BYTES)?;
    let expiry = match ttl {
        0 => Expiry::Never,
        at if options.is_absolute => Expiry::At(at),
        ttl => Expiry::At(ttl.saturating_add(keyspace.now())),
    };
    let write_options = WriteOptions {
        condition: (!options.replaces).then_some(Condition::Absent),
        expiry,
        ..WriteOptions::default()
    };
    match keyspace.put(key, value, write_options).await? {
        SetOutcome::Stored { .. } => Ok(ok()),
        SetOutcome::ConditionFailed { .. } => Err(BUSY),
    }
}

/// Parses the options of `RESTORE`. `IDLETIME` and `FREQ` are validated and then ignored.
fn parse(mut args: &[Bytes]) -> Result<RestoreOptions, ErrorReply> {
    let mut options = RestoreOptions::default();
    let (mut has_idle_time, mut has_frequency) = (false, false);
    while let [option, rest @ ..] = args {
        args = rest;
        match (word(option).as_str(), rest) {
            ("REPLACE", _) => options.replaces = true,
            ("ABSTTL", _) => options.is_absolute = true,
            ("IDLETIME", [seconds, rest @ ..]) if !has_frequency => {
                if integer(seconds)? < 0 {
                    let text = "ERR Invalid IDLETIME value, must be >= 0";
                    return Err(ErrorReply::text(text));
                }
                (has_idle_time, args) = (true, rest);
            }
            ("FREQ", [frequency, rest @ ..]) if !has_idle_time => {
                if !(0..=255).contains(&integer(frequency)?) {
                    let text = "ERR Invalid FREQ value, must be >= 0 and <= 255";
                    return Err(ErrorReply::text(text));
                }
                (has_frequency, args) = (true, rest);
            }
            _ => return Err(ErrorReply::SYNTAX),
        }
    }
    Ok(options)
}
