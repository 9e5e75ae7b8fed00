//! ```text
//! EXPIRE key seconds [NX | XX | GT | LT]
//! PEXPIRE key milliseconds [NX | XX | GT | LT]
//! EXPIREAT key unix-seconds [NX | XX | GT | LT]
//! PEXPIREAT key unix-milliseconds [NX | XX | GT | LT]
//! ```
//!
//! Returns 1 if the expiry was set, and 0 if the key does not exist or the condition fails. `NX`
//! requires no current expiry, `XX` an existing one, `GT` a later new expiry and `LT` an earlier
//! one. A key without an expiry counts as expiring last. A time in the past deletes the key.

use bytes::Bytes;
use infinicache_cache::Keyspace;
use infinicache_host::fail_point;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::{Since, TimeUnit, excerpt, integer, key, word},
    error_reply::{Answer, ErrorReply},
};

#[derive(Clone, Copy, Debug, Default)]
struct Options {
    if_unset: bool,
    if_set: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Options {
    /// Returns whether the options allow changing the expiry from `current` to `at`.
    fn allow(self, current: Option<u64>, at: u64) -> bool {
        let current_or_never = current.unwrap_or(u64::MAX);
        (!self.if_unset || current.is_none())
            && (!self.if_set || current.is_some())
            && (!self.if_later || at > current_or_never)
            && (!self.if_earlier || at < current_or_never)
    }
}

pub(crate) async fn run(
    keyspace: &Keyspace,
    name: &str,
    unit: TimeUnit,
    since: Since,
    args: &[Bytes],
) -> Answer {
    let options = parse(&args[3..])?;
    let number = integer(&args[2])?;
    let now = keyspace.now();
    let base = match since {
        Since::Now => now,
        Since::Epoch => 0,
    };
    let at = time(number, unit, base).ok_or_else(|| ErrorReply::expire_time(name))?;
    let key = key(&args[1])?;
    let keyspace = keyspace.hold(std::slice::from_ref(key)).await;
    let found = keyspace.stat(key).await?;
    if found.is_none() && at <= now && !fail_point("past_expiry_clears_absent_key") {
        // Like `DEL`, this must keep an expired or deleted value from returning after a failover.
        keyspace.delete(key).await?;
    }
    let allowed = found.is_some_and(|found| options.allow(found.expires_at, at));
    let set = match allowed {
        true if at > now => keyspace.schedule_expiry(key, at).await?,
        true => keyspace.set_expiry(key, Some(at)).await?,
        false => false,
    };
    Ok(BytesFrame::Integer(i64::from(set)))
}

fn parse(args: &[Bytes]) -> Result<Options, ErrorReply> {
    let mut options = Options::default();
    for arg in args {
        match word(arg).as_str() {
            "NX" => options.if_unset = true,
            "XX" => options.if_set = true,
            "GT" => options.if_later = true,
            "LT" => options.if_earlier = true,
            _ => {
                let text = format!("ERR Unsupported option {}", excerpt(arg, 128));
                return Err(ErrorReply::quoting(text));
            }
        }
    }
    if options.if_unset && (options.if_set || options.if_later || options.if_earlier) {
        return Err(ErrorReply::text(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if options.if_later && options.if_earlier {
        return Err(ErrorReply::text(
            "ERR GT and LT options at the same time are not compatible",
        ));
    }
    Ok(options)
}

/// Returns `base` plus `number` as Unix milliseconds, or `None` on overflow. Times before 1970
/// become 0.
fn time(number: i64, unit: TimeUnit, base: u64) -> Option<u64> {
    let base = i64::try_from(base).ok()?;
    let at = unit.milliseconds(number)?.checked_add(base)?;
    Some(at.max(0) as u64)
}

/// ```text
/// PERSIST key
/// ```
///
/// Removes the expiry of a key. Returns 1 if it had one, otherwise 0.
pub(crate) async fn persist(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let key = key(&args[1])?;
    let keyspace = keyspace.hold(std::slice::from_ref(key)).await;
    let found = keyspace.stat(key).await?;
    let expires = found.is_some_and(|found| found.expires_at.is_some());
    let cleared = expires && keyspace.set_expiry(key, None).await?;
    Ok(BytesFrame::Integer(i64::from(cleared)))
}

/// ```text
/// TTL key
/// PTTL key
/// ```
///
/// Returns the remaining time to live in `unit`: -1 if the key has no expiry, and -2 if it does not
/// exist.
pub(crate) async fn ttl(keyspace: &Keyspace, unit: TimeUnit, args: &[Bytes]) -> Answer {
    let left = match keyspace.stat(key(&args[1])?).await? {
        None => -2,
        Some(stat) => match stat.expires_at {
            None => -1,
            Some(at) => in_unit(at.saturating_sub(keyspace.now()), unit),
        },
    };
    Ok(BytesFrame::Integer(left))
}

pub(crate) async fn expire_time(keyspace: &Keyspace, unit: TimeUnit, args: &[Bytes]) -> Answer {
    let at = match keyspace.stat(key(&args[1])?).await? {
        None => -2,
        Some(stat) => stat.expires_at.map_or(-1, |at| in_unit(at, unit)),
    };
    Ok(BytesFrame::Integer(at))
}

fn in_unit(milliseconds: u64, unit: TimeUnit) -> i64 {
    match unit {
        // Rounded, as Redis does, so that a TTL that was just set reads as it was set.
        TimeUnit::Seconds => (milliseconds.saturating_add(500) / 1000) as i64,
        TimeUnit::Milliseconds => milliseconds as i64,
    }
}
