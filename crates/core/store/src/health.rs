//! Remembers whether the backing store is failing.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use infinicache_host::clock;
use parking_lot::Mutex;

use crate::error::StoreError;

/// How long a failure is reported if no later request of the same kind is made.
const FAILURE_TTL: Duration = Duration::from_secs(30);

/// The time and message of the failure, for each operation whose last request failed.
#[derive(Debug, Default)]
pub(crate) struct StoreHealth(Mutex<BTreeMap<&'static str, (Instant, String)>>);

impl StoreHealth {
    /// Records the result of a request.
    pub(crate) fn record<T>(&self, operation: &'static str, result: &Result<T, StoreError>) {
        let mut failures = self.0.lock();
        match result {
            Ok(_) | Err(StoreError::Gone) => failures.remove(operation),
            Err(error) => failures.insert(operation, (clock::now(), error.to_string())),
        };
    }

    /// Returns the latest error if the last request of any kind failed recently.
    pub(crate) fn failure(&self) -> Option<String> {
        let failures = self.0.lock();
        let (failed_at, message) = failures.values().max()?;
        (clock::now() < *failed_at + FAILURE_TTL).then(|| message.clone())
    }
}
