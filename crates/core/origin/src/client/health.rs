//! Tracks since when the requests to an origin have failed, and why.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::OriginError;

/// Failures for longer than this are an outage. Retries hide shorter ones.
const MAX_BLIP: Duration = Duration::from_secs(1);

/// The failures since an origin's last usable response.
#[derive(Debug, Default)]
pub(crate) struct Health {
    failures: Mutex<Option<Failures>>,
    operations: Mutex<Operations>,
}

#[derive(Debug, Default)]
struct Operations {
    has_succeeded: bool,
    failure: Option<OriginError>,
    /// The error of the last check, which counts until an operation succeeds.
    check_failure: Option<OriginError>,
    /// True if a check has passed, so that the credentials were allowed to list.
    has_passed_check: bool,
    /// True from a denial until a check shows that it concerned only one key, or an operation succeeds.
    is_doubted: bool,
}

impl Operations {
    fn depends_on_check(&self) -> bool {
        !self.has_succeeded || self.is_doubted && self.has_passed_check
    }
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    since: Instant,
    /// The time of the last one, or the end of the wait that the origin has asked for.
    until: Instant,
}

impl Health {
    pub(crate) fn record_response(&self) {
        *self.failures.lock() = None;
    }

    /// Records that the origin is unusable from `since` to `until`.
    pub(crate) fn record_failure(&self, since: Instant, until: Instant) {
        let mut failures = self.failures.lock();
        let failures = failures.get_or_insert(Failures { since, until });
        failures.until = failures.until.max(until);
    }

    /// Records the end of an operation, after all its retries.
    pub(crate) fn record_operation(&self, error: Option<&OriginError>) {
        let mut operations = self.operations.lock();
        operations.failure = match error {
            None => {
                operations.has_succeeded = true;
                operations.is_doubted = false;
                operations.check_failure = None;
                None
            }
            Some(OriginError::NotFound | OriginError::Changed | OriginError::Throttled(_)) => None,
            // These may concern only one key. S3 denies a missing one to those who may not list.
            Some(OriginError::Denied(_) | OriginError::InvalidResponse(_))
                if operations.has_succeeded =>
            {
                // They may also mean that the credentials have expired, which the next check finds out.
                operations.is_doubted = true;
                None
            }
            Some(error) => Some(error.clone()),
        };
    }

    /// Records the result of [`Origin::check`](crate::Origin::check).
    pub(crate) fn record_check(&self, error: Option<&OriginError>) {
        let mut operations = self.operations.lock();
        operations.check_failure = error.cloned();
        if error.is_none() {
            operations.has_passed_check = true;
            operations.is_doubted = false;
        }
    }

    /// Returns whether only a check can tell if the origin works.
    pub(crate) fn needs_check(&self) -> bool {
        let operations = self.operations.lock();
        let has_passed = operations.has_passed_check && !operations.is_doubted;
        operations.depends_on_check() && !has_passed
    }

    /// See [`Origin::failure`](crate::Origin::failure).
    pub(crate) fn failure(&self) -> Option<OriginError> {
        let operations = self.operations.lock();
        if !operations.depends_on_check() || operations.failure.is_some() {
            return operations.failure.clone();
        }
        operations.check_failure.clone()
    }

    /// See [`Origin::down_until`](crate::Origin::down_until).
    pub(crate) fn down_until(&self) -> Option<Instant> {
        let failures = (*self.failures.lock())?;
        (failures.until - failures.since > MAX_BLIP).then_some(failures.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_check_counts_until_a_check_or_an_operation_succeeds() {
        let denied = OriginError::Denied(hyper::StatusCode::FORBIDDEN);
        let health = Health::default();
        health.record_check(Some(&denied));
        assert_eq!(health.failure(), Some(denied.clone()));
        health.record_check(None);
        assert_eq!(health.failure(), None);
        // Credentials may allow reads and forbid the check's listing.
        health.record_operation(None);
        health.record_check(Some(&denied));
        assert_eq!(health.failure(), None);
    }

    #[test]
    fn denial_after_a_success_is_a_failure_if_the_check_no_longer_passes() {
        let denied = OriginError::Denied(hyper::StatusCode::FORBIDDEN);
        let health = Health::default();
        health.record_check(None);
        health.record_operation(None);
        for check_error in [None, Some(&denied)] {
            assert!(!health.needs_check());
            health.record_operation(Some(&denied));
            assert!(health.needs_check() && health.failure().is_none());
            health.record_check(check_error);
            assert_eq!(health.failure().as_ref(), check_error);
        }
        health.record_operation(None);
        assert!(!health.needs_check() && health.failure().is_none());
    }

    #[test]
    fn only_failures_for_over_a_second_are_an_outage() {
        let (health, start) = (Health::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        for millis in [0, 300, 900] {
            health.record_failure(at(millis), at(millis));
            assert_eq!(health.down_until(), None);
        }
        health.record_failure(at(1_500), at(1_500));
        assert_eq!(health.down_until(), Some(at(1_500)));
        health.record_response();
        health.record_failure(at(2_000), at(2_000));
        assert_eq!(health.down_until(), None);
        health.record_failure(at(2_100), at(9_000));
        assert_eq!(health.down_until(), Some(at(9_000)));
    }
}
