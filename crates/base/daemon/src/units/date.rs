//! Dates with a time of day and a UTC offset.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::error::ParseUnitError;

/// Seconds from 1970 to the year 10000, which RFC 3339 cannot express.
const END: Duration = Duration::from_secs(253_402_300_800);

/// The length of `2027-01-31T`.
const DATE_LENGTH: usize = 11;

/// Parses an RFC 3339 date such as `2027-01-31T12:00:00Z` or `2027-01-31 14:00 +02:00`.
///
/// # Errors
///
/// If the text is not a date from 1970 to 9999, or has no offset: proxies may be in different time
/// zones.
pub fn parse_date(text: &str) -> Result<SystemTime, ParseUnitError> {
    parse(&text.trim().to_ascii_uppercase()).ok_or(ParseUnitError::Date)
}

fn parse(text: &str) -> Option<SystemTime> {
    let (date, rest) = text.split_at_checked(DATE_LENGTH)?;
    let (time, zone) = rest.split_at(rest.find(['Z', 'U', '+', '-'])?);
    let time = time.trim_end();
    let seconds = if time.len() == "12:00".len() {
        ":00"
    } else {
        ""
    };
    let local = humantime::parse_rfc3339_weak(&format!("{date}{time}{seconds}")).ok()?;
    let utc = match zone.split_at(1) {
        ("Z", "") | ("U", "TC") => local,
        ("+", offset) => local.checked_sub(parse_offset(offset)?)?,
        ("-", offset) => local.checked_add(parse_offset(offset)?)?,
        _ => return None,
    };
    (UNIX_EPOCH..UNIX_EPOCH + END).contains(&utc).then_some(utc)
}

/// Parses `02:00`, `0200` or `02`.
fn parse_offset(text: &str) -> Option<Duration> {
    let (hours, rest) = text.split_at_checked(2)?;
    let minutes = match rest {
        "" => "00",
        _ => rest.strip_prefix(':').unwrap_or(rest),
    };
    let number = |digits: &str, end: u64| {
        let is_two_digits = digits.len() == 2 && digits.bytes().all(|it| it.is_ascii_digit());
        digits
            .parse::<u64>()
            .ok()
            .filter(|it| is_two_digits && *it < end)
    };
    Some(Duration::from_mins(
        number(hours, 24)? * 60 + number(minutes, 60)?,
    ))
}

/// Formats a date from 1970 to 9999 in UTC, a form that every release can parse.
pub fn format_date(date: SystemTime) -> String {
    humantime::format_rfc3339(date).to_string()
}
