//! Reads how long a server that limits requests wants its client to wait.

use std::time::{Duration, UNIX_EPOCH};

use http::{HeaderMap, HeaderValue, StatusCode};
use infinicache_host::clock;

/// A reset above this many seconds is a Unix time, and one above `MIN_UNIX_MS` is in milliseconds.
const MIN_UNIX_SECONDS: f64 = 1e9;
const MIN_UNIX_MS: f64 = 1e12;

/// Longer waits are reported as this one.
const MAX_WAIT: Duration = Duration::from_secs(7 * 24 * 3600);

/// Returns the wait that a response asks for, which is zero for a 429 that states none. Returns
/// `None` if the response is not about a limit.
pub fn requested_wait(status: StatusCode, headers: &HeaderMap) -> Option<Duration> {
    let wait = match status {
        StatusCode::TOO_MANY_REQUESTS => {
            let stated = retry_after(headers).max(structured_reset(headers));
            stated.or_else(|| plain_reset(headers)).unwrap_or_default()
        }
        StatusCode::SERVICE_UNAVAILABLE => retry_after(headers)?,
        _ => return None,
    };
    Some(wait.min(MAX_WAIT))
}

/// Returns the pause that `Retry-After` asks for.
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    if let Ok(seconds) = text(headers, "retry-after")?.parse::<f64>() {
        return Duration::try_from_secs_f64(seconds).ok();
    }
    let seconds = date(headers, "retry-after")?.saturating_sub(now(headers));
    Some(Duration::from_secs(seconds))
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    Some(headers.get(name)?.to_str().ok()?.trim())
}

/// Returns a date in Unix seconds.
fn date(headers: &HeaderMap, name: &str) -> Option<u64> {
    let time = httpdate::parse_http_date(text(headers, name)?).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// Returns the time on the server's own clock, which is the better reference if the two differ.
fn now(headers: &HeaderMap) -> u64 {
    date(headers, "date").unwrap_or_else(clock::unix_seconds)
}

/// Parses `RateLimit: "api";r=0;t=55`, and the earlier `RateLimit: remaining=0, reset=55`. Quotas
/// that are not used up do not count.
fn structured_reset(headers: &HeaderMap) -> Option<Duration> {
    let reset = |text: &str, separator, remaining, reset| {
        let number = |wanted: &str| {
            let mut pairs = text.split(separator).filter_map(|it| it.split_once('='));
            let (_, value) = pairs.find(|it| it.0.trim().eq_ignore_ascii_case(wanted))?;
            value.trim().parse::<f64>().ok()
        };
        let seconds = number(reset).filter(|_| number(remaining).is_none_or(|it| it < 1.0))?;
        Duration::try_from_secs_f64(seconds).ok()
    };
    let values = headers.get_all("ratelimit").into_iter();
    let longest = values.filter_map(|it| it.to_str().ok()).map(|value| {
        let quotas = value.split(',').filter_map(|it| reset(it, ';', "r", "t"));
        quotas.max().max(reset(value, ',', "remaining", "reset"))
    });
    longest.max().flatten()
}

/// Parses `RateLimit-Reset` or `X-RateLimit-Reset`, which hold seconds or a Unix time.
fn plain_reset(headers: &HeaderMap) -> Option<Duration> {
    let value = text(headers, "ratelimit-reset").or_else(|| text(headers, "x-ratelimit-reset"))?;
    let value: f64 = value.parse().ok()?;
    let now = now(headers) as f64;
    let seconds = match value {
        MIN_UNIX_MS.. => value / 1000.0 - now,
        MIN_UNIX_SECONDS.. => value - now,
        _ => value,
    };
    Duration::try_from_secs_f64(seconds).ok()
}

/// Returns the value of `RateLimit` which says that `quota`, a plain word, is used up for `seconds`.
pub fn exhausted(quota: &'static str, seconds: u64) -> HeaderValue {
    HeaderValue::try_from(format!("\"{quota}\";r=0;t={seconds}"))
        .expect("a quota's name is a plain word")
}

/// Returns whether a request that has got `status` may succeed if it is repeated.
pub fn is_temporary(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 500 | 502..=504 | 506..=599)
}

#[cfg(test)]
mod tests {
    use http::header::{DATE, HeaderName, RETRY_AFTER};
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn wait(status: u16, lines: &str) -> Option<u64> {
        let lines = lines.lines().chain(["date: Sun, 09 Sep 2001 01:46:40 GMT"]);
        let headers = lines.filter_map(|it| it.split_once(": "));
        let headers =
            headers.map(|it| (it.0.parse::<HeaderName>().unwrap(), it.1.parse().unwrap()));
        requested_wait(status.try_into().unwrap(), &headers.collect()).map(|it| it.as_secs())
    }

    #[test]
    fn every_form_of_a_wait_is_read() {
        for (lines, seconds) in [
            ("", 0),
            ("retry-after: 600", 600),
            ("retry-after: Sun, 09 Sep 2001 01:47:00 GMT", 20),
            ("retry-after: 1\nratelimit: \"resolvers\";r=0;t=75", 75),
            ("ratelimit: \"api\"; T = 5; R = 0", 5),
            ("ratelimit: \"day\";r=9;t=900, \"burst\";r=0;t=3", 3),
            ("ratelimit: \"a\";r=0;t=3\nratelimit: \"b\";r=0;t=4", 4),
            ("ratelimit: \"api\";r=12;t=200", 0),
            ("ratelimit: limit=100, remaining=0, reset=50", 50),
            ("ratelimit-reset: 30", 30),
            ("x-ratelimit-reset: 1000000040", 40),
            ("x-ratelimit-reset: 1000000040000", 40),
            ("retry-after: 2\nx-ratelimit-reset: 1000000040", 2),
            ("retry-after: soon\nratelimit: \"api\";r=0;t=-1", 0),
        ] {
            assert_eq!(wait(429, lines), Some(seconds), "{lines}");
        }
        assert_eq!(wait(503, "retry-after: 7"), Some(7));
        assert_eq!(wait(503, "ratelimit: \"api\";r=0;t=5"), None);
        assert_eq!(wait(200, "retry-after: 7"), None);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date_on_the_origins_clock() {
        for (value, seconds) in [
            ("7", Some(7)),
            ("Sun, 06 Nov 1994 08:49:40 GMT", Some(3)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", Some(0)),
            ("-1", None),
            ("NaN", None),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([
                (DATE, "Sun, 06 Nov 1994 08:49:37 GMT".parse().unwrap()),
                (RETRY_AFTER, value.parse().unwrap()),
            ]);
            let expected = seconds.map(Duration::from_secs);
            assert_eq!(retry_after(&headers), expected, "{value}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn waits_are_bounded(
            name in "ratelimit|ratelimit-reset|retry-after",
            value in "(r=|t=|reset=|[0-9]{1,20}|e9|inf|NaN|[-;,. ]){0,8}",
        ) {
            let seconds = wait(429, &format!("{name}: {value}"));
            prop_assert!(seconds.is_some_and(|it| it <= MAX_WAIT.as_secs()));
        }
    }
}
