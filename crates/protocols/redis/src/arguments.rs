//! Reading arguments.

use bytes::Bytes;
use infinicache_resp as resp;

use super::error_reply::ErrorReply;

/// Longest key: with each chunk of its value the node keeps it in a label, which has to fit a frame.
pub(crate) const MAX_KEY: usize = 255 << 10;

/// An argument as a key.
pub(crate) fn key(arg: &Bytes) -> Result<&Bytes, ErrorReply> {
    match arg.len() {
        0..=MAX_KEY => Ok(arg),
        _ => Err(ErrorReply::KEY_TOO_LONG),
    }
}

/// All of `args` as keys.
pub(crate) fn keys(args: &[Bytes]) -> Result<&[Bytes], ErrorReply> {
    args.iter().try_for_each(|arg| key(arg).map(drop))?;
    Ok(args)
}

/// The keys that the arguments of an `EVAL` declare, and those behind them.
pub(crate) fn declared_keys(args: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), ErrorReply> {
    let count = integer(&args[2])?;
    let Ok(count) = usize::try_from(count) else {
        return Err(ErrorReply::text("ERR Number of keys can't be negative"));
    };
    args[3..].split_at_checked(count).ok_or(ErrorReply::text(
        "ERR Number of keys can't be greater than number of args",
    ))
}

/// The longest text of an integer, with its sign.
pub(crate) const LONGEST_INTEGER: u64 = 20;

/// An argument as an integer.
pub(crate) fn integer(arg: &[u8]) -> Result<i64, ErrorReply> {
    resp::integer(arg).ok_or(ErrorReply::NOT_AN_INTEGER)
}

/// An argument as a word: upper case, empty if it is none.
pub(crate) fn word(arg: &[u8]) -> String {
    str::from_utf8(arg).unwrap_or_default().to_ascii_uppercase()
}

/// Whether an argument is `ON`, or `OFF`.
pub(crate) fn switch(arg: &[u8]) -> Result<bool, ErrorReply> {
    match word(arg).as_str() {
        "ON" => Ok(true),
        "OFF" => Ok(false),
        _ => Err(ErrorReply::SYNTAX),
    }
}

/// An argument as text for an error message, cut as Redis does.
pub(crate) fn excerpt(arg: &[u8], length: usize) -> String {
    String::from_utf8_lossy(&arg[..arg.len().min(length)]).into_owned()
}

/// A time at which something expires, in milliseconds since 1970: one that is given has to be later
/// than 1970, and a time to live more than nothing. `name` is the command's.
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

/// In what a duration or a time is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeUnit {
    Seconds,
    Milliseconds,
}

impl TimeUnit {
    /// `number` of these in milliseconds, unless that overflows.
    pub(crate) fn milliseconds(self, number: i64) -> Option<i64> {
        match self {
            Self::Seconds => number.checked_mul(1000),
            Self::Milliseconds => Some(number),
        }
    }
}

/// From when the time is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Since {
    Now,
    Epoch,
}

#[cfg(test)]
mod tests {
    use infinicache_cache::Prefix;
    use infinicache_membership::label;
    use infinicache_wire::inventory::MAX_LABEL;

    use super::*;

    #[test]
    fn the_longest_key_fits_a_label() {
        // With the mark of its database, and what a tenant does not see of it.
        let longest = [0; MAX_KEY + 2 + Prefix::MAX_LEN];
        assert!(label::length(&longest) <= MAX_LABEL);
    }
}
