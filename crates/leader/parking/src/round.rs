//! The interval at which background tasks visit all objects.

use std::time::Duration;

use infinicache_objects::Objects;

/// A round lasts one second, plus one second per this many objects.
const OBJECTS_PER_SECOND: usize = 50_000;

/// Returns the interval between two visits of all objects.
pub fn round(objects: &Objects) -> Duration {
    Duration::from_secs(1 + (objects.catalog().count() / OBJECTS_PER_SECOND) as u64)
}
