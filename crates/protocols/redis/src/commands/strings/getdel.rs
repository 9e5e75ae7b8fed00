//! ```text
//! GETDEL key
//! GETEX key [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | PERSIST]
//! ```
//!
//! Returns the value and deletes the key or changes its expiry. A large value is read after the
//! change, which is safe because the reference from the lookup keeps it readable.

use bytes::Bytes;
use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::{Since, TimeUnit, key, positive_time, word},
    dispatch::outcome::Outcome,
    error_reply::ErrorReply,
};

pub(crate) async fn get_and_delete(
    keyspace: &Keyspace,
    args: &[Bytes],
) -> Result<Outcome, ErrorReply> {
    let key = key(&args[1])?;
    let held = keyspace.hold(std::slice::from_ref(key)).await;
    let Some(value) = held.find(key).await? else {
        // Like `DEL`, this must keep an expired or deleted value from returning after a failover.
        held.delete(key).await?;
        return Ok(Outcome::absent(BytesFrame::Null));
    };
    let outcome = Outcome::found(keyspace, value).await?;
    held.delete(key).await?;
    Ok(outcome)
}

/// The change that `GETEX` makes to a key's expiry.
#[derive(Clone, Copy)]
enum ExpiryChange<'a> {
    Keep,
    Never,
    At(TimeUnit, Since, &'a Bytes),
}

pub(crate) async fn get_and_expire(
    keyspace: &Keyspace,
    name: &str,
    args: &[Bytes],
) -> Result<Outcome, ErrorReply> {
    let (key, change) = (key(&args[1])?, parse(&args[2..])?);
    let held = keyspace.hold(std::slice::from_ref(key)).await;
    let Some(value) = held.find(key).await? else {
        let now = held.now();
        if let ExpiryChange::At(unit, since, number) = change
            && positive_time(name, number, unit, since, now).is_ok_and(|at| at <= now)
        {
            // As in `GETDEL`.
            held.delete(key).await?;
        }
        return Ok(Outcome::absent(BytesFrame::Null));
    };
    let outcome = Outcome::found(keyspace, value).await?;
    match change {
        ExpiryChange::Keep => {}
        ExpiryChange::Never => drop(held.set_expiry(key, None).await?),
        ExpiryChange::At(unit, since, number) => {
            let at = positive_time(name, number, unit, since, held.now())?;
            held.set_expiry(key, Some(at)).await?;
        }
    }
    Ok(outcome)
}

fn parse(mut args: &[Bytes]) -> Result<ExpiryChange<'_>, ErrorReply> {
    let mut change = ExpiryChange::Keep;
    while let [option, rest @ ..] = args {
        let option = word(option);
        let (unit, since) = match (option.as_str(), change) {
            ("PERSIST", ExpiryChange::Keep | ExpiryChange::Never) => {
                (args, change) = (rest, ExpiryChange::Never);
                continue;
            }
            ("EX", _) => (TimeUnit::Seconds, Since::Now),
            ("PX", _) => (TimeUnit::Milliseconds, Since::Now),
            ("EXAT", _) => (TimeUnit::Seconds, Since::Epoch),
            ("PXAT", _) => (TimeUnit::Milliseconds, Since::Epoch),
            _ => return Err(ErrorReply::SYNTAX),
        };
        let is_same = match change {
            ExpiryChange::Keep => true,
            ExpiryChange::Never => false,
            ExpiryChange::At(other, from, _) => (other, from) == (unit, since),
        };
        let ([number, rest @ ..], true) = (rest, is_same) else {
            return Err(ErrorReply::SYNTAX);
        };
        (args, change) = (rest, ExpiryChange::At(unit, since, number));
    }
    Ok(change)
}
