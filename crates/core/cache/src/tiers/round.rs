//! The interval at which background tasks visit all objects.

use std::time::Duration;

use crate::cache::Cache;

/// A round lasts one second, plus one second per this many objects.
const OBJECTS_PER_SECOND: usize = 50_000;

/// Returns the interval between two visits of all objects.
pub(super) fn round(cache: &Cache) -> Duration {
    Duration::from_secs(1 + (cache.metadata().catalog.len() / OBJECTS_PER_SECOND) as u64)
}
