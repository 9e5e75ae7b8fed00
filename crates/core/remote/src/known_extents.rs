//! Remembers where a value's extents are. They never change, so a location is kept until a read of
//! it fails or its tokens grow old.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_wire::control::{ExtentBatch, StoredExtent};
use parking_lot::Mutex;

/// How long a batch is used. Its tokens must last until an extent has been read.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The latest batch of extents, and the time of its arrival. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownExtents(Arc<Mutex<Option<(ExtentBatch, Instant)>>>);

impl KnownExtents {
    pub(crate) fn new(batch: ExtentBatch) -> Self {
        Self(Arc::new(Mutex::new(Some((batch, clock::now())))))
    }

    pub(crate) fn replace(&self, batch: ExtentBatch) {
        *self.0.lock() = Some((batch, clock::now()));
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Returns the extent that has the byte at `offset`.
    pub(crate) fn at(&self, offset: u64) -> Option<StoredExtent> {
        let known = self.0.lock();
        let (batch, arrived) = known.as_ref()?;
        let age = clock::now().saturating_duration_since(*arrived);
        let extent = batch.stored.iter().find(|it| it.range.contains(&offset));
        let mut extent = extent.filter(|_| age < MAX_AGE)?.clone();
        // A node closes a link on which an expired token is presented.
        for route in &mut extent.located.routes {
            route.ttl_ms = route.ttl_ms.saturating_sub(age.as_millis() as u64);
        }
        Some(extent)
    }

    /// Returns whether the byte at `offset` was cached when the batch was made.
    pub(crate) fn is_cached(&self, offset: u64) -> bool {
        let known = self.0.lock();
        let cached = |it: &ExtentBatch| Some(it.stored.first()?.range.start..it.cached_until);
        let cached = known.as_ref().and_then(|it| cached(&it.0));
        cached.is_some_and(|it| it.contains(&offset))
    }
}
