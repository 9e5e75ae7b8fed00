//! Maintains `observedAt`, from which readers can detect that no operator refreshes the status.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;

use super::conditions::seconds;
use crate::resource::status::CacheStatus;

/// The interval at which an unchanged status is rewritten, in seconds.
const REFRESH_SECONDS: u64 = 30;

/// The age from which a status is stale: two refreshes have been missed.
pub const STALE_AFTER: Duration = Duration::from_secs(90);

/// Returns the age of a status with this `observedAt`, if it is stale.
pub fn staleness(observed_at: &str) -> Option<Duration> {
    stale_age(observed_at, Timestamp::now())
}

fn stale_age(observed_at: &str, now: Timestamp) -> Option<Duration> {
    let age = u64::try_from(age(observed_at, now)?).ok()?;
    Some(Duration::from_secs(age)).filter(|age| *age >= STALE_AFTER)
}

fn age(observed_at: &str, now: Timestamp) -> Option<i64> {
    let observed_at: Timestamp = observed_at.parse().ok()?;
    Some(now.as_second() - observed_at.as_second())
}

/// Sets the timestamp of a status that has changed, or is due for a refresh.
pub(super) fn stamped(
    mut status: CacheStatus,
    before: &CacheStatus,
    now: Timestamp,
) -> CacheStatus {
    let age = before.observed_at.as_ref().and_then(|it| age(it, now));
    // The timestamp may be in the future, if an operator with a wrong clock wrote it.
    if status != *before || age.is_none_or(|age| age.unsigned_abs() >= REFRESH_SECONDS) {
        status.observed_at = Some(seconds(now).to_string());
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn unchanged_status_is_refreshed_every_30s() {
        let before = CacheStatus {
            observed_at: Some(at(1000).to_string()),
            ..CacheStatus::default()
        };
        for (now, expected) in [(1000, 1000), (1029, 1000), (1030, 1030), (900, 900)] {
            let status = stamped(before.clone(), &before, at(now));
            assert_eq!(status.observed_at, Some(at(expected).to_string()));
        }
    }

    #[test]
    fn status_is_stale_after_90s() {
        let age = |now| stale_age(&at(1000).to_string(), at(now));
        assert_eq!([900, 1089, 1090].map(age), [None, None, Some(STALE_AFTER)]);
    }
}
