//! Parses and validates command arguments.

use bytes::Bytes;
use infinicache_cache::Database;
use infinicache_resp as resp;

use super::error_reply::ErrorReply;

/// Maximum key length in bytes. Nodes store the key in the label of each chunk, and a label must
/// fit in a frame.
pub(crate) const MAX_KEY: usize = 255 << 10;

/// Returns `arg` if it is short enough to be a key.
pub(crate) fn key(arg: &Bytes) -> Result<&Bytes, ErrorReply> {
    match arg.len() {
        0..=MAX_KEY => Ok(arg),
        _ => Err(ErrorReply::KEY_TOO_LONG),
    }
}

/// Returns `args` if all of them are short enough to be keys.
pub(crate) fn keys(args: &[Bytes]) -> Result<&[Bytes], ErrorReply> {
    args.iter().try_for_each(|arg| key(arg).map(drop))?;
    Ok(args)
}

/// Splits the arguments of `EVAL` into the declared keys and the arguments that follow them.
pub(crate) fn declared_keys(args: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), ErrorReply> {
    let count = integer(&args[2])?;
    let Ok(count) = usize::try_from(count) else {
        return Err(ErrorReply::text("ERR Number of keys can't be negative"));
    };
    args[3..].split_at_checked(count).ok_or(ErrorReply::text(
        "ERR Number of keys can't be greater than number of args",
    ))
}

/// Maximum length of an integer in decimal, including its sign.
pub(crate) const MAX_INTEGER_LEN: u64 = 20;

/// Parses an argument as an integer.
pub(crate) fn integer(arg: &[u8]) -> Result<i64, ErrorReply> {
    resp::integer(arg).ok_or(ErrorReply::NOT_AN_INTEGER)
}

/// Returns an argument in upper case, for matching keywords. Returns `""` if it is not UTF-8.
pub(crate) fn word(arg: &[u8]) -> String {
    str::from_utf8(arg).unwrap_or_default().to_ascii_uppercase()
}

/// Parses `ON` as true and `OFF` as false.
pub(crate) fn switch(arg: &[u8]) -> Result<bool, ErrorReply> {
    match word(arg).as_str() {
        "ON" => Ok(true),
        "OFF" => Ok(false),
        _ => Err(ErrorReply::SYNTAX),
    }
}

/// Returns at most `length` bytes of an argument as text, for an error message.
pub(crate) fn excerpt(arg: &[u8], length: usize) -> String {
    String::from_utf8_lossy(&arg[..arg.len().min(length)]).into_owned()
}

/// Parses an expire time or a TTL, and returns the expire time in Unix milliseconds. The number
/// must be positive. `name` is the command name for the error reply.
pub(crate) fn positive_time(
    name: &str,
    number: &[u8],
    unit: TimeUnit,
    since: Since,
    now: u64,
) -> Result<u64, ErrorReply> {
    let number = integer(number)?;
    let base = match since {
        Since::Now => i64::try_from(now).unwrap_or(i64::MAX),
        Since::Epoch => 0,
    };
    let milliseconds = unit.milliseconds(number).filter(|&it| it > 0);
    let at = milliseconds.and_then(|it| it.checked_add(base));
    at.and_then(|at| u64::try_from(at).ok())
        .ok_or_else(|| ErrorReply::expire_time(name))
}

/// The unit of a duration or timestamp argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeUnit {
    Seconds,
    Milliseconds,
}

impl TimeUnit {
    /// Converts `number` from this unit to milliseconds. Returns `None` on overflow.
    pub(crate) fn milliseconds(self, number: i64) -> Option<i64> {
        match self {
            Self::Seconds => number.checked_mul(1000),
            Self::Milliseconds => Some(number),
        }
    }
}

/// The origin of a time argument: now for a TTL, or the Unix epoch for a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Since {
    Now,
    Epoch,
}

/// Parses a database index.
pub(crate) fn database(index: &[u8]) -> Result<Database, ErrorReply> {
    let index = i32::try_from(integer(index)?).map_err(|_| {
        ErrorReply::text("ERR value is out of range, value must between -2147483648 and 2147483647")
    })?;
    let database = u64::try_from(index).ok().and_then(Database::new);
    database.ok_or(ErrorReply::text("ERR DB index is out of range"))
}

#[cfg(test)]
mod tests {
    use infinicache_cache::Prefix;
    use infinicache_membership::label;
    use infinicache_wire::inventory::MAX_LABEL;

    use super::*;

    #[test]
    fn longest_key_fits_in_a_label() {
        // The stored key also has a database marker and a tenant prefix.
        let longest = [0; MAX_KEY + 2 + Prefix::MAX_LEN];
        assert!(label::length(&longest) <= MAX_LABEL);
    }
}
