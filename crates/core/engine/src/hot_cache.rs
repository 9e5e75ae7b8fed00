//! The hot cache: decoded, verified copies of frequently read stripes, in the memory of a process
//! that serves clients.
//!
//! Entries are keyed by write ID and stripe. The bytes of a write never change, and every reader
//! knows from the leader which write is current, so a hit is never stale.
//!
//! - `admission` admits a stripe when it is read again, so that a scan uses no memory.
//! - `flights` lets concurrent readers share one fetch from the nodes.
//! - Eviction is left to `quick_cache` (S3-FIFO).

mod admission;
pub(crate) mod flights;
mod stripe_id;

use std::{
    fmt,
    num::NonZero,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use infinicache_erasure::Geometry;
use infinicache_host::{blank, counter::ShardedCounter, hash::IdState, task};
use infinicache_wire::{WriteId, footprint::PAGE};
use quick_cache::{
    OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};

pub(crate) use self::stripe_id::StripeId;
use self::{
    admission::{Admission, Verdict},
    flights::Flights,
};
use crate::budget::Reservation;

/// The bytes that an entry uses in addition to its data.
const OVERHEAD: u64 = 128;

/// Values of up to this many bytes are admitted on their first read.
const SMALL_VALUE: u64 = 16 << 10;

/// The size from which a value may be a part of a model, which several readers load together.
const LARGE_VALUE: u64 = 4 << 20;

/// The percentage of the capacity that a long loop may fill. Shards fill unevenly.
const LOOP_PERCENT: u64 = 80;

/// The minimum capacity of a shard. Each shard evicts on its own, so it must hold many stripes.
const MIN_SHARD_BYTES: u64 = 64 << 20;

/// The share of a shard that new entries compete for. The rest is for entries that have had a hit.
const PROBATION_SHARE: f64 = 0.2;

/// The minimum space for new entries. If a stripe did not fit there, it would evict older ones.
const MIN_PROBATION_BYTES: f64 = 3_000_000.0;

/// The offset of large entries in their page-aligned allocation. It avoids 4K aliasing when the
/// kernel copies them: see [`Decoder::avoid_page_alignment`](infinicache_wire::Decoder).
const LEAD: usize = 1024;

/// The minimum size of an entry that is sent without a copy. The end of a Redis reply then needs a
/// packet of its own, which costs a shorter one more than it gains.
const ZERO_COPY_MIN: usize = 256 << 10;

/// The number of hits that copy an entry into the socket. Many entries are evicted before that.
const COPIED_HITS: usize = 3;

/// Consecutive bytes of a stripe.
#[derive(Clone)]
struct Entry {
    /// The offset of `bytes` in the stripe.
    start: usize,
    bytes: Bytes,
}

impl Entry {
    /// Returns its bytes that directly precede `range` of the stripe, and those that follow it.
    fn around(&self, range: Range<usize>) -> (&[u8], &[u8]) {
        let split = |offset: usize| self.bytes.split_at_checked(offset.checked_sub(self.start)?);
        (
            split(range.start).unwrap_or_default().0,
            split(range.end).unwrap_or_default().1,
        )
    }
}

#[derive(Clone)]
struct Weight;

impl Weighter<StripeId, Entry> for Weight {
    fn weight(&self, _: &StripeId, entry: &Entry) -> u64 {
        OVERHEAD + entry.bytes.len() as u64
    }
}

/// A bounded cache of stripes. Clones share the same cache.
#[derive(Clone)]
pub struct HotCache {
    shared: Arc<Shared>,
}

struct Shared {
    entries: Cache<StripeId, Entry, Weight, IdState>,
    admission: Admission,
    flights: Flights,
    capacity: u64,
    hit_bytes: ShardedCounter,
    miss_bytes: ShardedCounter,
    inserted_bytes: AtomicU64,
}

/// Bytes that were found in a [`HotCache`].
#[derive(Debug)]
pub struct Hit {
    /// The requested range.
    pub bytes: Bytes,
    /// The size of the entry, which `bytes` keeps alive even after its eviction.
    entry_bytes: usize,
}

impl Hit {
    /// Returns the bytes, counted against `memory` until they are dropped. This bounds the evicted
    /// entries that slow clients keep alive.
    pub fn hold(self, mut memory: Reservation) -> Bytes {
        memory.split(self.entry_bytes).hold(self.bytes)
    }
}

/// The size and the counters of a [`HotCache`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HotCacheStats {
    /// The size of all entries in bytes.
    pub bytes: u64,
    /// The limit on `bytes`.
    pub capacity: u64,
    /// Bytes that were read from the cache, or from another reader's fetch.
    pub hit_bytes: u64,
    /// Bytes that were read from the nodes.
    pub miss_bytes: u64,
}

impl HotCache {
    /// Creates a cache of `capacity` bytes. With 0 it keeps nothing, but readers still share
    /// concurrent fetches.
    pub fn new(capacity: u64) -> Self {
        let cores = task::cores().map_or(1, NonZero::get) as u64;
        let shards = 1 << (capacity / MIN_SHARD_BYTES).clamp(1, 4 * cores).ilog2();
        let probation = MIN_PROBATION_BYTES * shards as f64 / capacity as f64;
        let options = OptionsBuilder::new()
            .shards(shards)
            .weight_capacity(capacity)
            .estimated_items_capacity((capacity / 4096).min(1 << 20) as usize)
            .hot_allocation(1.0 - probation.clamp(PROBATION_SHARE, 0.5))
            .build()
            .expect("the options are in range");
        let lifecycle = DefaultLifecycle::default();
        let shared = Arc::new(Shared {
            entries: Cache::with_options(options, Weight, IdState::default(), lifecycle),
            admission: Admission::new(capacity),
            flights: Flights::default(),
            capacity,
            hit_bytes: ShardedCounter::default(),
            miss_bytes: ShardedCounter::default(),
            inserted_bytes: AtomicU64::new(0),
        });
        Self { shared }
    }

    /// Returns the current size and the counters.
    pub fn stats(&self) -> HotCacheStats {
        HotCacheStats {
            bytes: self.shared.entries.weight(),
            capacity: self.shared.capacity,
            hit_bytes: self.shared.hit_bytes.get(),
            miss_bytes: self.shared.miss_bytes.get(),
        }
    }

    /// Returns `range` of the value that `write` stored, if it is cached and within one stripe.
    pub fn get(&self, write: WriteId, geometry: &Geometry, range: Range<u64>) -> Option<Hit> {
        // Most values have one stripe, so avoid the slow division for them.
        let stripe = match geometry.stripe() as u64 {
            length if range.start < length => 0,
            length => range.start.checked_div(length)? as u32,
        };
        let offset = geometry.stripe_offset(stripe);
        let within = (range.start - offset) as usize..(range.end - offset) as usize;
        self.get_in_stripe(StripeId::new(write, stripe), within)
    }

    /// Returns whether any of a stripe is cached, without counting as an access.
    pub fn contains(&self, write: WriteId, stripe: u32) -> bool {
        self.shared
            .entries
            .contains_key(&StripeId::new(write, stripe))
    }

    /// Inserts a whole value of one stripe that was just written.
    ///
    /// `value` should not be a slice of a much larger buffer, which it would keep alive.
    pub fn insert_value(&self, write: WriteId, value: Bytes) {
        let entry = Entry {
            start: 0,
            bytes: value,
        };
        self.shared.entries.insert(StripeId::new(write, 0), entry);
    }

    /// Frees the entries of a value that will not be read again.
    pub fn remove(&self, write: WriteId, geometry: &Geometry) {
        for stripe in 0..geometry.stripes() {
            self.remove_stripe(StripeId::new(write, stripe));
        }
    }

    pub(crate) fn remove_stripe(&self, id: StripeId) {
        self.shared.entries.remove(&id);
    }

    /// Returns `range` of a stripe if all of it is cached, and counts the hit.
    pub(crate) fn get_in_stripe(&self, id: StripeId, range: Range<usize>) -> Option<Hit> {
        let Entry { start, mut bytes } = self.shared.entries.get(&id)?;
        if range.start < start || range.end > start + bytes.len() {
            return None;
        }
        let entry_bytes = bytes.len();
        // `slice` would update the reference count again, which all cores contend for.
        bytes.truncate(range.end - start);
        bytes.advance(range.start - start);
        self.count_hit(bytes.len());
        Some(Hit { bytes, entry_bytes })
    }

    pub(crate) fn count_hit(&self, bytes: usize) {
        self.shared.hit_bytes.add(bytes as u64);
    }

    pub(crate) fn count_miss(&self, bytes: usize) {
        self.shared.miss_bytes.add(bytes as u64);
    }

    /// Records that `range` of a stripe of a value of `size` bytes was not cached. Returns whether
    /// it should be [inserted](Self::insert).
    pub(crate) fn is_admitted(&self, id: StripeId, size: u64, range: Range<usize>) -> bool {
        let Shared {
            entries, capacity, ..
        } = &*self.shared;
        if *capacity == 0 || size <= SMALL_VALUE {
            return *capacity > 0;
        }
        let hit = self.shared.hit_bytes.get();
        let inserted = self.shared.inserted_bytes.load(Relaxed);
        let has_room = || entries.weight() + range.len() as u64 <= capacity / 100 * LOOP_PERCENT;
        match self
            .shared
            .admission
            .judge(id, range.clone(), size >= LARGE_VALUE, hit, inserted)
        {
            Verdict::Skip => false,
            Verdict::Admit => true,
            Verdict::AdmitIfFree => has_room(),
            Verdict::ClearIfFull => {
                if !has_room() {
                    entries.clear();
                }
                true
            }
        }
    }

    /// Extends `range` until it touches what is cached of the stripe, so that an insert joins them.
    pub(crate) fn with_gap(&self, id: StripeId, range: Range<usize>) -> Range<usize> {
        match self.shared.entries.peek(&id) {
            Some(Entry { start, bytes }) => {
                range.start.min(start + bytes.len())..range.end.max(start)
            }
            None => range,
        }
    }

    /// Inserts the verified `units` of a stripe, of which the first begins at `start`.
    ///
    /// They are copied: a receive buffer can be much larger than its unit, and one buffer is
    /// cheaper to send.
    pub(crate) fn insert(&self, id: StripeId, start: usize, units: &[Bytes]) {
        let end = start + units.iter().map(Bytes::len).sum::<usize>();
        let cached = self.shared.entries.peek(&id);
        let (before, after) = cached
            .as_ref()
            .map(|it| it.around(start..end))
            .unwrap_or_default();
        let start = start - before.len();
        let length = end + after.len() - start;
        if length as u64 > self.shared.capacity / 2 {
            return;
        }
        if let Some(zeros) = blank::bytes(length)
            && units.iter().any(|unit| blank::is_blank(unit))
        {
            return self.insert_bytes(id, start, Bytes::from_static(zeros));
        }
        let lead = if length as u64 > SMALL_VALUE { LEAD } else { 0 };
        let alignment = if lead > 0 { PAGE as usize } else { 1 };
        let mut copy = BytesMut::with_capacity((lead + length).next_multiple_of(alignment));
        copy.put_bytes(0, lead);
        copy.put_slice(before);
        units.iter().for_each(|unit| copy.put_slice(unit));
        copy.put_slice(after);
        let mut bytes = copy.freeze();
        if length >= ZERO_COPY_MIN {
            bytes = infinicache_zero_copy::register(bytes, COPIED_HITS);
        }
        bytes.advance(lead);
        self.insert_bytes(id, start, bytes);
    }

    fn insert_bytes(&self, id: StripeId, start: usize, bytes: Bytes) {
        self.shared
            .inserted_bytes
            .fetch_add(bytes.len() as u64, Relaxed);
        self.shared.entries.insert(id, Entry { start, bytes });
    }

    pub(crate) fn flights(&self) -> &Flights {
        &self.shared.flights
    }
}

impl fmt::Debug for HotCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stats().fmt(f)
    }
}
