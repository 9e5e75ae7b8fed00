//! Sizes in bytes.

use std::{fmt, str::FromStr};

use super::{decimal::Decimal, error::ParseUnitError};

/// The units that are powers of 1000 in flags and policies, but powers of 1024 in `redis.conf`.
const AMBIGUOUS_UNITS: [&str; 6] = ["kB", "KB", "MB", "GB", "TB", "PB"];

/// A number of bytes, such as `1048576`, `1e9`, `1G`, `1.5Gi` or `300 mib`.
///
/// `1G` and `1GB` are 10^9 bytes. `1Gi`, `1GiB` and, as in `redis.conf`, `1gb` are 2^30 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

/// Both meanings of a size such as `10GB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AmbiguousSize {
    /// Bytes in flags, policies and the `Cache` resource.
    pub decimal: u64,
    /// Bytes in ACL rules.
    pub binary: u64,
}

impl ByteSize {
    /// Parses the size in an ACL rule, where `1GB` is 2^30 bytes as in `redis.conf`.
    ///
    /// # Errors
    ///
    /// If the text is not a size.
    pub fn parse_as_redis(text: &str) -> Result<Self, ParseUnitError> {
        text.to_ascii_lowercase().parse()
    }
}

impl AmbiguousSize {
    /// Returns both meanings of `text`, if it is a size that means something else in an ACL rule.
    pub fn of(text: &str) -> Option<Self> {
        let ByteSize(decimal) = text.parse().ok()?;
        let ByteSize(binary) = ByteSize::parse_as_redis(text).ok()?;
        (decimal != binary).then_some(Self { decimal, binary })
    }
}

impl FromStr for ByteSize {
    type Err = ParseUnitError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (number, unit) = Decimal::split(text.trim()).ok_or(ParseUnitError::Size)?;
        let scale = scale(unit)?;
        // `1.5` is missing its unit, and `1.000` may mean a thousand.
        if scale == 1 && number.has_fraction() {
            return Err(ParseUnitError::Size);
        }
        let bytes = number.times(scale).ok_or(ParseUnitError::TooLarge)?;
        Ok(Self(bytes))
    }
}

/// Returns the bytes in a unit, or in an exponent such as `e9`.
fn scale(unit: &str) -> Result<u64, ParseUnitError> {
    let lowercase = unit.to_ascii_lowercase();
    if let Some(exponent) = lowercase.strip_prefix('e') {
        let exponent = exponent.parse().map_err(|_| ParseUnitError::Size)?;
        return 10_u64.checked_pow(exponent).ok_or(ParseUnitError::TooLarge);
    }
    let (prefix, base): (_, u64) = match lowercase.as_bytes() {
        b"" | b"b" | b"byte" | b"bytes" => return Ok(1),
        [prefix] => (prefix, 1000),
        [prefix, b'b'] if AMBIGUOUS_UNITS.contains(&unit) => (prefix, 1000),
        [prefix, b'b' | b'i'] | [prefix, b'i', b'b'] => (prefix, 1024),
        _ => return Err(ParseUnitError::Size),
    };
    let index = b"kmgtp".iter().position(|it| it == prefix);
    Ok(base.pow(index.ok_or(ParseUnitError::Size)? as u32 + 1))
}

/// Formats the size in a form that every release can parse.
impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (shift, unit) in [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")] {
            if self.0 > 0 && self.0.trailing_zeros() >= shift {
                return write!(f, "{}{unit}", self.0 >> shift);
            }
        }
        write!(f, "{}", self.0)
    }
}
