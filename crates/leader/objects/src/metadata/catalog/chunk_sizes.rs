//! Tracks the largest of a changing set of chunks.

use std::collections::{BTreeMap, btree_map::Entry};

/// Sizes are rounded up to this, so that a million different ones share few entries.
const STEP: u64 = 64 << 10;

/// The number of chunks of each size.
#[derive(Debug, Default)]
pub(super) struct ChunkSizes(BTreeMap<u64, usize>);

impl ChunkSizes {
    pub(super) fn add(&mut self, bytes: u64) {
        *self.0.entry(bytes.next_multiple_of(STEP)).or_default() += 1;
    }

    pub(super) fn remove(&mut self, bytes: u64) {
        if let Entry::Occupied(mut count) = self.0.entry(bytes.next_multiple_of(STEP)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Returns the rounded size of the largest chunk, or 0 if there is none.
    pub(super) fn largest(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(bytes, _)| *bytes)
    }
}
