//! Decides which stripes enter the hot cache: those whose bytes are read again soon.
//!
//! A fixed table remembers recent misses. A miss is a repeat if it overlaps bytes of the same
//! stripe that missed before, and less than the cache's capacity has missed in between. So nothing
//! is admitted for a scan, whatever the size of its ranges, nor for a loop over more data than
//! fits. Stripes that share a slot overwrite each other, which only delays their admission.

use std::{hash::BuildHasher, ops::Range};

use infinicache_host::hash::IdState;
use parking_lot::Mutex;

use super::stripe_id::StripeId;

/// The table has one slot per this many bytes of capacity, within `SLOTS`.
const BYTES_PER_SLOT: u64 = 8 << 10;
const SLOTS: (u64, u64) = (1 << 10, 1 << 20);

pub(super) struct Admission {
    capacity: u64,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// Allocated on first use, because many processes read only small values.
    slots: Vec<Miss>,
    /// The total number of bytes that have missed.
    missed: u64,
}

/// The recent misses of one stripe.
#[derive(Clone, Default)]
struct Miss {
    hash: u64,
    /// The smallest range that contains them all.
    range: Range<u32>,
    /// The value of [`Table::missed`] after the last one.
    at: u64,
}

impl Admission {
    pub(super) fn new(capacity: u64) -> Self {
        Self {
            capacity,
            table: Mutex::default(),
        }
    }

    /// Records a miss of `range` in a stripe, and returns whether it repeats a recent one.
    pub(super) fn is_repeat(&self, id: StripeId, range: Range<usize>) -> bool {
        let hash = IdState::default().hash_one(id);
        let range = range.start as u32..range.end as u32;
        let Table { slots, missed } = &mut *self.table.lock();
        if slots.is_empty() {
            let count = (self.capacity / BYTES_PER_SLOT).clamp(SLOTS.0, SLOTS.1);
            *slots = vec![Miss::default(); count as usize];
        }
        let index = (hash % slots.len() as u64) as usize;
        let slot = &mut slots[index];
        let is_recent = slot.hash == hash && *missed - slot.at < self.capacity;
        let earlier = if is_recent { &slot.range } else { &range };
        let is_repeat = is_recent && range.start < earlier.end && earlier.start < range.end;
        *missed += u64::from(range.end - range.start);
        *slot = Miss {
            hash,
            range: range.start.min(earlier.start)..range.end.max(earlier.end),
            at: *missed,
        };
        is_repeat
    }
}
