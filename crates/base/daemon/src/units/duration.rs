//! Durations.

use std::time::Duration;

use super::{decimal::Decimal, error::ParseUnitError};

/// The maximum duration. Deadlines are computed by adding to a clock, which must not overflow.
pub const MAX_DURATION: Duration = Duration::from_hours(100 * 366 * 24);

/// Parses a duration such as `500ms`, `1.5h`, `1h30m` or `7 days`. A number alone is seconds.
///
/// # Errors
///
/// If the text is not a whole number of milliseconds up to [`MAX_DURATION`].
pub fn parse_duration(text: &str) -> Result<Duration, ParseUnitError> {
    let text = text.trim();
    let (mut rest, mut total) = (text, Duration::ZERO);
    loop {
        let (number, after) = Decimal::split(rest).ok_or(ParseUnitError::Duration)?;
        let next = after.trim_start_matches(|it: char| it.is_ascii_alphabetic());
        // A bare number must be the entire text: the 30 in `1h30` probably means minutes.
        let unit = if after.is_empty() && rest.len() == text.len() {
            "s"
        } else {
            &after[..after.len() - next.len()]
        };
        let scale = milliseconds(unit).ok_or(ParseUnitError::Duration)?;
        if !number.is_exact_times(scale) {
            return Err(ParseUnitError::TooPrecise);
        }
        total += Duration::from_millis(number.times(scale).ok_or(ParseUnitError::TooLong)?);
        if total > MAX_DURATION {
            return Err(ParseUnitError::TooLong);
        }
        rest = next.trim_start();
        if rest.is_empty() {
            return Ok(total);
        }
    }
}

fn milliseconds(unit: &str) -> Option<u64> {
    Some(match unit.to_ascii_lowercase().as_str() {
        "ms" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        "w" | "week" | "weeks" => 604_800_000,
        _ => return None,
    })
}

/// Formats a duration in a form that every release can parse: seconds, or milliseconds if needed.
pub fn format_duration(duration: Duration) -> String {
    match duration.subsec_nanos() {
        0 => format!("{}s", duration.as_secs()),
        _ => format!("{}ms", duration.as_millis()),
    }
}
