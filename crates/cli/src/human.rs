//! Formats sizes, counts and durations for people.

use std::time::{Duration, SystemTime};

use indicatif::BinaryBytes;

/// Formats a size in bytes: `1.50 GiB`.
pub fn bytes(bytes: u64) -> String {
    BinaryBytes(bytes).to_string()
}

/// Returns a warning if the size that `flag` sets is so small that its unit must have been forgotten.
pub fn missing_unit(flag: &str, bytes: u64) -> Option<String> {
    // Larger numbers are sizes in bytes, as a program would write them.
    missing_unit_below(4096, flag, bytes)
}

/// Like [`missing_unit`], for a flag that makes no sense below `min_bytes`.
pub fn missing_unit_below(min_bytes: u64, flag: &str, bytes: u64) -> Option<String> {
    // 0 turns a feature off.
    (1..min_bytes)
        .contains(&bytes)
        .then(|| format!("{flag} is only {bytes} bytes: add a unit, as in {bytes}GB"))
}

/// Formats a number with its noun: `1 file`, `2 files`.
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a percentage: `37%`. A value that would round to 0 or 100 becomes `<1%` or `>99%`.
pub fn percent(part: u64, whole: u64) -> String {
    let exact = 100.0 * part as f64 / whole.max(1) as f64;
    let rounded = exact.round();
    match () {
        () if part > 0 && rounded < 1.0 => "<1%".into(),
        () if part < whole && rounded > 99.0 => ">99%".into(),
        () => format!("{rounded}%"),
    }
}

/// Formats a duration in its two largest units: `9m 58s`.
pub fn time(time: Duration) -> String {
    let seconds = time.as_secs();
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86400);
    match seconds {
        0 => format!("{}ms", time.as_millis()),
        1..60 => format!("{seconds}s"),
        60..3600 => format!("{minutes}m {}s", seconds % 60),
        3600..86400 => format!("{hours}h {}m", minutes % 60),
        _ => format!("{days}d {}h", hours % 24),
    }
}

/// Formats an expiry time relative to `now`: `in 9m 58s`, `now` or `never`.
pub fn expiry(at: Option<SystemTime>, now: SystemTime) -> String {
    match at.map(|at| at.duration_since(now)) {
        None => "never".into(),
        Some(Ok(rest)) => format!("in {}", time(rest)),
        Some(Err(_)) => "now".into(),
    }
}

/// Returns the suffix `, slow` if `is_slow` is set, and an empty string otherwise.
pub fn slow(is_slow: bool) -> &'static str {
    if is_slow { ", slow" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_use_two_largest_units() {
        for (millis, text) in [
            (0, "0ms"),
            (250, "250ms"),
            (59_999, "59s"),
            (598_000, "9m 58s"),
            (3_600_000, "1h 0m"),
            (90_000_000, "1d 1h"),
        ] {
            assert_eq!(time(Duration::from_millis(millis)), text);
        }
    }

    #[test]
    fn percent_never_rounds_to_0_or_100() {
        for (part, whole, text) in [
            (0, 0, "0%"),
            (0, 9, "0%"),
            (1, 1000, "<1%"),
            (1, 3, "33%"),
            (999, 1000, ">99%"),
            (9, 9, "100%"),
        ] {
            assert_eq!(percent(part, whole), text, "{part} of {whole}");
        }
    }

    #[test]
    fn expiry_is_relative_to_now() {
        let now = SystemTime::now();
        assert_eq!(expiry(None, now), "never");
        assert_eq!(
            expiry(Some(now + Duration::from_secs(90)), now),
            "in 1m 30s"
        );
        assert_eq!(expiry(Some(now - Duration::from_secs(90)), now), "now");
    }
}
