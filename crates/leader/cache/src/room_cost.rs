//! Computes how much of a pool's room an origin's object takes.
//!
//! Room is stated for large values. A small page has fewer data chunks but the same parity, and each of its
//! chunks has a label, so it can take several times its size.

use infinicache_erasure::{Code, Geometry};
use infinicache_membership::label;
use infinicache_objects::{Database, Objects, within};
use infinicache_policy::kept::{FREE_OVERHEAD_PERCENT, without_parity};
use infinicache_wire::footprint;

use crate::cache::Cache;

/// The bytes that a page's record or a head's attributes add to a label, with an ETag of S3 and a time.
const RECORD_BYTES: usize = 128;

/// The cost of objects in a pool whose large values have a given code.
pub struct RoomCost<'a> {
    objects: &'a Objects,
    code: Code,
    is_pinned: bool,
}

impl Cache {
    /// Returns the cost of objects once the pool has grown on its current hosts.
    pub fn room_cost(&self, is_pinned: bool) -> RoomCost<'_> {
        RoomCost {
            objects: &self.objects,
            code: self.features.room.kept_code(),
            is_pinned,
        }
    }
}

impl RoomCost<'_> {
    /// Returns the cost with the configured code, which a larger pool may get.
    #[must_use]
    pub fn at_full_width(&self) -> Self {
        Self {
            code: self.objects.settings().code,
            ..*self
        }
    }

    /// Returns how many bytes of large values take the same room as `size` bytes of `key`. That is at least
    /// `size`.
    pub fn of(&self, database: Database, key: &[u8], size: u64) -> u64 {
        let key = database.encode(key);
        let page_bytes = self.objects.settings().policies.page_bytes();
        let mut memory = (size / page_bytes).saturating_mul(self.memory(&key, page_bytes, size));
        if !size.is_multiple_of(page_bytes) {
            memory = memory.saturating_add(self.memory(&key, size % page_bytes, size));
        }
        let head = self.memory(&key, 0, size);
        let cost = without_parity(memory.saturating_add(head), self.code);
        if cost.saturating_sub(size) <= size / 100 * FREE_OVERHEAD_PERCENT {
            size
        } else {
            cost
        }
    }

    /// Returns the memory that all chunks of `length` bytes take, as one value of an object of `size` bytes.
    fn memory(&self, key: &[u8], length: u64, size: u64) -> u64 {
        let policies = &self.objects.settings().policies;
        let mut code = policies.code(key, Some(length), self.objects.settings().code);
        if !self.is_pinned && length == size {
            code = policies.code_of_whole(key, size, code).unwrap_or(code);
        }
        let code = within(code, self.code.width());
        let geometry = Geometry::new(length, code);
        let label = label::length(key) + RECORD_BYTES;
        let chunk = |index| footprint(geometry.chunk_len(index), geometry.unit() as u64, label);
        (0..code.width()).map(chunk).sum()
    }
}
