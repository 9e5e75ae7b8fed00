//! The hot cache: copies of frequently read small values in the proxy's own memory.
//!
//! A small value costs a node as much work as a unit of a large one, so popular ones are served
//! from here. Correctness does not depend on it. Entries are keyed by write ID, and the caller has
//! just looked up the current write, so a hit is never stale. Eviction is left to `quick_cache`
//! (S3-FIFO, whose ghost entries distinguish repeated reads from one-time reads).

use bytes::Bytes;
use infinicache_wire::WriteId;
use quick_cache::{Weighter, sync::Cache};

use crate::per_thread_counter::PerThreadCounter;

/// The bytes that an entry uses in addition to its value.
const OVERHEAD: u64 = 128;

/// A cache of small values with bounded memory.
#[derive(Debug)]
pub(crate) struct HotCache {
    values: Cache<WriteId, Bytes, Weight>,
    max_size: u64,
    lookups: Lookups,
}

/// The hit and miss counters of the hot cache.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lookups {
    pub(crate) hits: PerThreadCounter,
    pub(crate) misses: PerThreadCounter,
}

#[derive(Clone, Debug)]
struct Weight;

impl Weighter<WriteId, Bytes> for Weight {
    fn weight(&self, _: &WriteId, value: &Bytes) -> u64 {
        OVERHEAD + value.len() as u64
    }
}

impl HotCache {
    /// Creates a cache of `capacity` bytes for values of up to `max_size` bytes. If either is 0,
    /// the cache is disabled.
    pub(crate) fn new(max_size: u64, capacity: u64, lookups: Lookups) -> Self {
        let (max_size, capacity) = match max_size.min(capacity) {
            0 => (0, 0),
            _ => (max_size, capacity),
        };
        let estimated_entries = capacity / (OVERHEAD + max_size.min(1024));
        Self {
            values: Cache::with_weighter(
                usize::try_from(estimated_entries).unwrap_or(usize::MAX),
                capacity,
                Weight,
            ),
            max_size,
            lookups,
        }
    }

    /// Returns whether values of this length are cached.
    pub(crate) fn accepts(&self, length: u64) -> bool {
        (1..=self.max_size).contains(&length)
    }

    /// Inserts the value that `write` stored.
    ///
    /// `value` should not be a slice of a larger buffer, which it would keep alive.
    pub(crate) fn insert(&self, write: WriteId, value: Bytes) {
        if self.accepts(value.len() as u64) {
            self.values.insert(write, value);
        }
    }

    /// Returns the value of `length` bytes that `write` stored, if it is cached.
    pub(crate) fn get(&self, write: WriteId, length: u64) -> Option<Bytes> {
        if !self.accepts(length) {
            return None;
        }
        let value = self.values.get(&write);
        match value {
            Some(_) => self.lookups.hits.inc(),
            None => self.lookups.misses.inc(),
        };
        value
    }

    /// Removes the value that `write` stored.
    pub(crate) fn remove(&self, write: WriteId) {
        self.values.remove(&write);
    }

    /// Returns the size of all entries in bytes, including overhead.
    pub(crate) fn bytes(&self) -> u64 {
        self.values.weight()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hot_cache(max_size: u64, capacity: u64) -> HotCache {
        HotCache::new(max_size, capacity, Lookups::default())
    }

    impl HotCache {
        fn counts(&self) -> (u64, u64) {
            (self.lookups.hits.get(), self.lookups.misses.get())
        }
    }

    fn write(sequence: u64) -> WriteId {
        WriteId { epoch: 1, sequence }
    }

    #[test]
    fn value_is_found_by_write_until_removed() {
        let hot_cache = hot_cache(16, 4096);
        hot_cache.insert(write(1), Bytes::from_static(b"value"));
        assert_eq!(hot_cache.get(write(1), 5).as_deref(), Some(&b"value"[..]));
        assert_eq!(hot_cache.get(write(2), 5), None);
        hot_cache.remove(write(1));
        assert_eq!(hot_cache.get(write(1), 5), None);
        assert_eq!(hot_cache.counts(), (1, 2));
        assert_eq!(hot_cache.bytes(), 0);
    }

    #[test]
    fn empty_and_large_values_are_ignored() {
        let hot_cache = hot_cache(4, 4096);
        for value in [&b"12345"[..], b""] {
            hot_cache.insert(write(1), Bytes::copy_from_slice(value));
            assert_eq!(hot_cache.get(write(1), value.len() as u64), None);
        }
        assert_eq!((hot_cache.bytes(), hot_cache.counts()), (0, (0, 0)));
    }

    #[test]
    fn size_stays_within_capacity() {
        let (hot_cache, capacity) = (hot_cache(1000, 100_000), 100_000);
        for sequence in 0..1000 {
            hot_cache.insert(write(sequence), vec![0; 1000].into());
            assert!(hot_cache.bytes() <= capacity);
        }
        let kept = (0..1000).filter(|&it| hot_cache.get(write(it), 1000).is_some());
        assert!(kept.count() > 50);
    }

    #[test]
    fn zero_size_disables_the_cache() {
        for hot_cache in [hot_cache(0, 4096), hot_cache(16, 0)] {
            hot_cache.insert(write(1), Bytes::from_static(b"value"));
            assert_eq!(hot_cache.get(write(1), 5), None);
        }
    }
}
