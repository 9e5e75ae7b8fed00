//! Validates the sizes, durations and dates in a `Cache`, and formats them for proxies.
//!
//! Proxies may be older than the operator, so they only get formats that version 0.1 accepts. A
//! value that the 0.1 schema accepted is passed on unchanged, because otherwise upgrading the
//! operator would restart the proxies.

use std::time::Duration;

use infinicache_daemon::{
    ByteSize, ParseUnitError, parse_duration,
    units::{MAX_DURATION, format_date, format_duration, parse_date},
};
use infinicache_origin::redact_url;

use crate::quantity;

/// An invalid field of a spec.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} {value:?}: {reason}")]
pub struct InvalidField {
    field: String,
    value: String,
    reason: String,
}

/// The type of a field's value.
#[derive(Clone, Copy, Debug)]
pub enum FieldKind {
    /// Text that is passed on unchanged.
    Text,
    /// A size.
    Size,
    /// A size from 16KiB to 256KiB.
    UnitSize,
    /// A nonzero duration.
    Lifetime,
    /// A duration, or `never`.
    Delay,
    /// A date and time.
    Date,
}

impl InvalidField {
    pub(crate) fn new(field: &str, value: &str, reason: impl ToString) -> Self {
        Self {
            field: field.to_owned(),
            value: value.to_owned(),
            reason: reason.to_string(),
        }
    }
}

impl FieldKind {
    /// Returns `value` in a form that every proxy version accepts.
    ///
    /// # Errors
    ///
    /// Fails if a proxy would reject the value. The error names `field`.
    pub fn for_proxy(self, field: &str, value: &str) -> Result<String, InvalidField> {
        let unreadable = |error: ParseUnitError| InvalidField::new(field, value, error);
        let out_of_range = |reason| Err(InvalidField::new(field, value, reason));
        let (canonical, old_units): (String, &[&str]) = match self {
            Self::Text => return Ok(value.to_owned()),
            Self::Date => return parse_date(value).map(format_date).map_err(unreadable),
            Self::Delay if value.eq_ignore_ascii_case("never") => return Ok("never".to_owned()),
            Self::Delay | Self::Lifetime => {
                let duration = parse_duration(value).map_err(unreadable)?;
                if matches!(self, Self::Lifetime) && duration.is_zero() {
                    return out_of_range("must be greater than 0");
                }
                (format_duration(duration), &["s", "m", "h"])
            }
            Self::Size | Self::UnitSize => {
                let size: ByteSize = value.parse().map_err(unreadable)?;
                if matches!(self, Self::UnitSize) && !(16 << 10..=256 << 10).contains(&size.0) {
                    return out_of_range("must be from 16KiB to 256KiB");
                }
                let units = &["", "Ki", "Mi", "Gi", "Ti", "KiB", "MiB", "GiB", "TiB"];
                (size.to_string(), units)
            }
        };
        let unit = value.trim_start_matches(|it: char| it.is_ascii_digit());
        if old_units.contains(&unit) {
            return Ok(value.to_owned());
        }
        Ok(canonical)
    }
}

/// Rejects text that would start another setting of a bucket or mirror.
pub(super) fn without_comma<'a>(section: &str, text: &'a str) -> Result<&'a str, InvalidField> {
    if text.contains(',') {
        let reason = "must not contain a comma: write %2C instead";
        return Err(InvalidField::new(section, &redact_url(text), reason));
    }
    Ok(text)
}

/// Parses a duration that only the operator uses.
pub(crate) fn duration(field: &str, value: &str) -> Result<Duration, InvalidField> {
    match parse_duration(value) {
        // Version 0.1 accepts up to 292 years here.
        Err(ParseUnitError::TooLong) => Ok(MAX_DURATION),
        parsed => parsed.map_err(|error| InvalidField::new(field, value, error)),
    }
}

/// Parses the memory or disk size of a pod, which must be at least `least` bytes.
pub(crate) fn size_at_least(field: &str, value: &str, least: u64) -> Result<u64, InvalidField> {
    let bytes = quantity::memory(value).map_err(|error| InvalidField::new(field, value, error))?;
    if bytes < least {
        let reason = format!("must be at least {}", ByteSize(least));
        return Err(InvalidField::new(field, value, reason));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::FieldKind::*;

    #[test]
    fn values_are_formatted_for_version_0_1() {
        for (kind, value, expected) in [
            (Size, "1024Mi", "1024Mi"),
            (Size, "2048", "2048"),
            (Size, "1.5Gi", "1536MiB"),
            (Size, "300 mib", "300MiB"),
            (Size, "1MB", "1000000"),
            (Size, "1Pi", "1024TiB"),
            (UnitSize, "64kb", "64KiB"),
            (Lifetime, "24h", "24h"),
            (Lifetime, "1d", "86400s"),
            (Delay, "1h30m", "5400s"),
            (Delay, "1.5s", "1500ms"),
            (Delay, "Never", "never"),
            (Date, "2027-01-31T14:00+02:00", "2027-01-31T12:00:00Z"),
        ] {
            assert_eq!(kind.for_proxy("field", value).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn invalid_values_are_rejected() {
        for (kind, value) in [
            (Size, "much"),
            (UnitSize, "16K"),
            (Lifetime, "0s"),
            (Lifetime, "never"),
            (Delay, "99999999h"),
            (Date, "2027-02-30T12:00:00Z"),
        ] {
            let error = kind.for_proxy("field", value).unwrap_err().to_string();
            assert!(error.starts_with(&format!("field {value:?}: ")), "{error}");
        }
    }
}
