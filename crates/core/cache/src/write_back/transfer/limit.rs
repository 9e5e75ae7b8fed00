//! The size of the parts of a flush, and how many are sent at once.

use std::time::Duration;

use tokio::sync::{Mutex, Semaphore};

use crate::cache::Cache;

/// The size of a part, unless an object would have more than [`MAX_PARTS`].
pub(super) const PART_BYTES: u64 = 8 << 20;
pub(super) const MAX_PARTS: u64 = 10_000;

/// The number of concurrent parts with which a flush starts.
const FIRST_PARTS: usize = 4;

/// A part that is sent within this time raises the limit by one.
const FAST_PART: Duration = Duration::from_secs(5);

/// The limit on one bucket's concurrent parts.
///
/// It starts low, because reading many parts ahead slows down the save that is still running. And at
/// a slow origin they would all finish late, which waiting writers take for a lack of progress.
pub(crate) struct PartLimit {
    pub(super) permits: Semaphore,
    /// The permits that may still be added.
    spare: Semaphore,
    /// Held until the last part of an object has started, so that objects finish one after another.
    pub(super) starting: Mutex<()>,
}

impl PartLimit {
    /// Returns a limit with which the parts of all buckets use at most half of the buffers.
    pub(crate) fn new(cache: &Cache) -> Self {
        let share = cache.settings().buffer_bytes / 2 / cache.metadata().backlogs.all().len();
        let max = (share / PART_BYTES as usize).clamp(1, 32);
        Self {
            permits: Semaphore::new(max.min(FIRST_PARTS)),
            spare: Semaphore::new(max.saturating_sub(FIRST_PARTS)),
            starting: Mutex::default(),
        }
    }

    pub(super) fn record_part(&self, elapsed: Duration) {
        if elapsed < FAST_PART {
            self.permits.add_permits(self.spare.forget_permits(1));
        }
    }
}
