//! Decides which stripes enter the hot cache: those whose bytes are read again soon.
//!
//! A fixed table remembers misses. A miss is a repeat if it overlaps bytes of the same stripe that
//! missed before, so nothing is admitted for a scan, whatever the size of its ranges. A repeat may
//! evict other stripes if at most an eighth of the cache's capacity has missed in between, or less
//! than all of it twice in a row. In a longer loop it gets only free space, so that the cache keeps a
//! part of the loop instead of churning. Stripes that share a slot overwrite each other, which only
//! delays their admission.
//!
//! Readers that load one model together follow each other, and the second would fetch everything
//! again. So while most bytes are read more than three times, the stripes of large values are admitted
//! on their first read.

use std::{
    hash::BuildHasher,
    ops::Range,
    time::{Duration, Instant},
};

use infinicache_host::{clock, hash::IdState};
use parking_lot::Mutex;

use super::stripe_id::StripeId;

/// The table has one slot per this many bytes of capacity, within `SLOTS`.
const BYTES_PER_SLOT: u64 = 8 << 10;
const SLOTS: (u64, u64) = (1 << 10, 1 << 20);

/// The minimum interval at which the cache is cleared, because refilling it costs copies.
const CLEAR_INTERVAL: Duration = Duration::from_secs(60);

/// The part of the capacity over which the sharing of reads is judged.
const SHARING_DIVISOR: u64 = 4;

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
    /// When a loop last found the cache unused.
    cleared_at: Option<Instant>,
    /// The bytes that have hit when the last miss was recorded.
    hit: u64,
    /// The bytes recently read again, minus twice those read for the first time.
    sharing: i64,
    /// The bytes that were admitted because of that. They do not show that the entries are in use.
    speculated: i64,
}

/// The recent misses of one stripe.
#[derive(Clone, Default)]
struct Miss {
    hash: u64,
    /// The smallest range that contains them all.
    range: Range<u32>,
    /// The value of [`Table::missed`] after the last one.
    at: u64,
    /// The cache's activity at that time.
    activity: i64,
    /// True if the last one was a recent repeat.
    was_repeat: bool,
}

/// What should become of a stripe that has missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Skip,
    Admit,
    AdmitIfFree,
    /// A whole loop has had little use for the entries, so they should make room for a part of it.
    ClearIfFull,
}

impl Admission {
    pub(super) fn new(capacity: u64) -> Self {
        Self {
            capacity,
            table: Mutex::default(),
        }
    }

    /// Records a miss of `range` in a stripe. `hit` and `inserted` are the cache's totals in bytes.
    pub(super) fn judge(
        &self,
        id: StripeId,
        range: Range<usize>,
        is_large: bool,
        hit: u64,
        inserted: u64,
    ) -> Verdict {
        let hash = IdState::default().hash_one(id);
        let range = range.start as u32..range.end as u32;
        let Table {
            slots,
            missed,
            cleared_at,
            hit: hit_before,
            sharing,
            speculated,
        } = &mut *self.table.lock();
        let activity = (hit + inserted) as i64 - *speculated;
        if slots.is_empty() {
            let count = (self.capacity / BYTES_PER_SLOT).clamp(SLOTS.0, SLOTS.1);
            *slots = vec![Miss::default(); count as usize];
        }
        let index = (hash % slots.len() as u64) as usize;
        let slot = &mut slots[index];
        let is_known = slot.hash == hash;
        let is_recent = is_known && *missed - slot.at < self.capacity;
        let is_repeat = is_known && range.start < slot.range.end && slot.range.start < range.end;
        let limit = (self.capacity / SHARING_DIVISOR) as i64;
        // A new loop may have had up to half the limit admitted for the sharing of earlier reads.
        // Its hits on those stripes must not keep all the other entries.
        let is_unused = activity - slot.activity < (self.capacity / 16) as i64 + limit / 2;
        let length = i64::from(range.end - range.start);
        let new_hits = hit
            .saturating_sub(std::mem::replace(hit_before, hit))
            .min(self.capacity) as i64;
        let own = if is_recent && is_repeat {
            length
        } else {
            -2 * length
        };
        *sharing = (*sharing + new_hits + own).clamp(-limit, limit);
        let verdict = if is_large && *sharing > 0 {
            *speculated += length;
            Verdict::Admit
        } else if !is_repeat {
            Verdict::Skip
        } else if is_recent && !slot.was_repeat && *missed - slot.at > self.capacity / 8 {
            // With random reads of several times the capacity, each third miss would replace an entry.
            Verdict::AdmitIfFree
        } else if is_recent {
            Verdict::Admit
        } else if is_unused && cleared_at.is_none_or(|it| clock::now() >= it + CLEAR_INTERVAL) {
            *cleared_at = Some(clock::now());
            Verdict::ClearIfFull
        } else {
            Verdict::AdmitIfFree
        };
        let earlier = if is_recent { &slot.range } else { &range };
        *missed += u64::from(range.end - range.start);
        *slot = Miss {
            hash,
            range: range.start.min(earlier.start)..range.end.max(earlier.end),
            at: *missed,
            activity,
            was_repeat: is_recent && is_repeat,
        };
        verdict
    }
}
