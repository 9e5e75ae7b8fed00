//! Write options: the options of `SET`, which control how a write is committed.
//!
//! ```text
//! [NX | XX] [GET] [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | KEEPTTL]
//! ```
//!
//! Parsing follows Redis: order and case do not matter, the last occurrence of a repeated option
//! wins, and numbers are only validated if the syntax is correct.

use bytes::Bytes;

use crate::id::Version;

/// The options that control how a write is committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// The condition on the key's existence.
    pub condition: Option<Condition>,
    /// If set, the write only replaces this version. `SET` has no such option.
    pub replaces: Option<Version>,
    /// The value's expiry.
    pub expiry: Expiry,
    /// True to return the previous value, which stays readable (GET).
    pub previous: bool,
}

/// A condition that a key must meet for a write to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key does not exist (NX).
    Absent,
    /// The key exists (XX).
    Present,
}

/// The expiry of a written value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// The value does not expire.
    #[default]
    Never,
    /// Keeps the expiry of the previous value (KEEPTTL).
    Keep,
    /// Expires at this Unix time in milliseconds, by the pool's clock.
    At(u64),
    /// Expires this many milliseconds after the commit.
    After(u64),
}

/// An error from parsing the options of `SET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteOptionsError {
    /// An option is unknown, is missing its argument, or conflicts with another.
    #[error("syntax error")]
    Syntax,
    /// An argument is not a valid integer.
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    /// A time is not positive, or overflows an `i64` in milliseconds.
    #[error("invalid expire time")]
    ExpireTime,
}

/// An expiry option, which determines the time's unit and whether it is absolute.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Time {
    Ex,
    Px,
    ExAt,
    PxAt,
}

impl WriteOptions {
    /// Returns whether the options are independent of the key's current value.
    pub fn is_blind(&self) -> bool {
        let asks = self.condition.is_some() || self.replaces.is_some();
        !asks && self.expiry != Expiry::Keep && !self.previous
    }

    /// Returns whether the NX or XX condition holds, given whether the key exists.
    pub fn condition_holds(&self, has_value: bool) -> bool {
        match self.condition {
            None => true,
            Some(Condition::Absent) => !has_value,
            Some(Condition::Present) => has_value,
        }
    }

    /// Parses the options of `SET`.
    ///
    /// # Errors
    ///
    /// Returns [`WriteOptionsError`] if Redis would reject them.
    pub fn parse(options: &[Bytes]) -> Result<Self, WriteOptionsError> {
        let mut write_options = Self::default();
        let mut time: Option<(Time, &Bytes)> = None;
        let mut keep = false;
        let mut rest = options;
        while let [option, following @ ..] = rest {
            rest = following;
            let is = |word: &str| option.eq_ignore_ascii_case(word.as_bytes());
            if is("NX") && write_options.condition != Some(Condition::Present) {
                write_options.condition = Some(Condition::Absent);
            } else if is("XX") && write_options.condition != Some(Condition::Absent) {
                write_options.condition = Some(Condition::Present);
            } else if is("GET") {
                write_options.previous = true;
            } else if is("KEEPTTL") && time.is_none() {
                keep = true;
            } else {
                let unit = Time::named(option).ok_or(WriteOptionsError::Syntax)?;
                let [number, following @ ..] = rest else {
                    return Err(WriteOptionsError::Syntax);
                };
                if keep || time.is_some_and(|(before, _)| before != unit) {
                    return Err(WriteOptionsError::Syntax);
                }
                rest = following;
                time = Some((unit, number));
            }
        }
        write_options.expiry = match time {
            Some((unit, number)) => {
                unit.expiry(integer(number).ok_or(WriteOptionsError::NotAnInteger)?)?
            }
            None if keep => Expiry::Keep,
            None => Expiry::Never,
        };
        Ok(write_options)
    }

    /// Encodes the options as arguments of `SET`.
    pub fn options(&self) -> Vec<Bytes> {
        let word = |word: &'static str| Bytes::from_static(word.as_bytes());
        // Redis only accepts signed 64-bit integers.
        let number = |number: u64| number.min(i64::MAX as u64).to_string().into();
        let mut options = Vec::new();
        options.extend(self.condition.map(|condition| match condition {
            Condition::Absent => word("NX"),
            Condition::Present => word("XX"),
        }));
        options.extend(self.previous.then(|| word("GET")));
        match self.expiry {
            Expiry::Never => {}
            Expiry::Keep => options.push(word("KEEPTTL")),
            Expiry::At(at) => options.extend([word("PXAT"), number(at)]),
            Expiry::After(ttl) => options.extend([word("PX"), number(ttl)]),
        }
        options
    }
}

impl Time {
    fn named(option: &[u8]) -> Option<Self> {
        let words = [
            ("EX", Self::Ex),
            ("PX", Self::Px),
            ("EXAT", Self::ExAt),
            ("PXAT", Self::PxAt),
        ];
        let is = |(word, _): &(&str, Self)| option.eq_ignore_ascii_case(word.as_bytes());
        words.into_iter().find(is).map(|(_, time)| time)
    }

    fn expiry(self, number: i64) -> Result<Expiry, WriteOptionsError> {
        let factor = match self {
            Self::Ex | Self::ExAt => 1000,
            Self::Px | Self::PxAt => 1,
        };
        let milliseconds = number
            .checked_mul(factor)
            .filter(|&milliseconds| milliseconds > 0)
            .ok_or(WriteOptionsError::ExpireTime)?
            .unsigned_abs();
        Ok(match self {
            Self::Ex | Self::Px => Expiry::After(milliseconds),
            Self::ExAt | Self::PxAt => Expiry::At(milliseconds),
        })
    }
}

/// Parses an integer in canonical form, as Redis requires.
fn integer(arg: &[u8]) -> Option<i64> {
    let number: i64 = str::from_utf8(arg).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == arg).then_some(number)
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parsed(line: &str) -> Result<WriteOptions, WriteOptionsError> {
        let words = line.split(' ').filter(|word| !word.is_empty());
        let options: Vec<Bytes> = words.map(|word| word.to_owned().into()).collect();
        WriteOptions::parse(&options)
    }

    pub(crate) fn write_options() -> impl Strategy<Value = WriteOptions> {
        let condition = prop_oneof![
            Just(None),
            Just(Some(Condition::Absent)),
            Just(Some(Condition::Present)),
        ];
        let time = 1..=i64::MAX as u64;
        let expiry = prop_oneof![
            Just(Expiry::Never),
            Just(Expiry::Keep),
            time.clone().prop_map(Expiry::At),
            time.prop_map(Expiry::After),
        ];
        (condition, expiry, any::<bool>()).prop_map(|(condition, expiry, previous)| WriteOptions {
            condition,
            replaces: None,
            expiry,
            previous,
        })
    }

    proptest! {
        #[test]
        fn options_round_trip(write_options in write_options()) {
            prop_assert_eq!(WriteOptions::parse(&write_options.options()), Ok(write_options));
        }
    }

    #[test]
    fn relative_and_absolute_times_parse() {
        for (line, expiry) in [
            ("EX 10", Expiry::After(10_000)),
            ("px 10", Expiry::After(10)),
            ("EXAT 10", Expiry::At(10_000)),
            ("PXAT 10", Expiry::At(10)),
            ("EX 1 ex 2", Expiry::After(2_000)),
        ] {
            assert_eq!(parsed(line).unwrap().expiry, expiry, "{line}");
        }
    }

    #[test]
    fn options_parse_in_any_order() {
        let write_options = WriteOptions {
            condition: Some(Condition::Present),
            expiry: Expiry::Keep,
            previous: true,
            replaces: None,
        };
        assert_eq!(parsed("KEEPTTL get xx"), Ok(write_options));
        assert_eq!(parsed("XX KEEPTTL GET"), Ok(write_options));
    }

    #[test]
    fn syntax_is_checked_before_numbers() {
        for line in [
            "NX XX",
            "EX",
            "EX x PX 1",
            "KEEPTTL EX x",
            "EX x KEEPTTL",
            "EX x Y",
        ] {
            assert_eq!(parsed(line), Err(WriteOptionsError::Syntax), "{line}");
        }
        for line in ["EX x", "EX +1", "EX 01", "EX -0", "PX 9223372036854775808"] {
            assert_eq!(parsed(line), Err(WriteOptionsError::NotAnInteger), "{line}");
        }
        for line in ["EX 0", "PXAT -1", "EX 9223372036854775807"] {
            assert_eq!(parsed(line), Err(WriteOptionsError::ExpireTime), "{line}");
        }
    }
}
