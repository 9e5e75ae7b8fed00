//! The hot cache: decoded, verified copies of frequently read stripes, in the memory of a process
//! that serves clients.
//!
//! Entries are keyed by write ID and stripe. The bytes of a write never change, and every reader
//! has just asked the leader which write is current, so a hit is never stale and nothing has to be
//! invalidated across processes.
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
use infinicache_host::{counter::ShardedCounter, hash::IdState, task};
use infinicache_wire::WriteId;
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

/// The percentage of the capacity that a long loop may fill. Shards fill unevenly.
const LOOP_PERCENT: u64 = 80;

/// The minimum capacity of a shard. Each shard evicts on its own, so it must hold many stripes.
const MIN_SHARD_BYTES: u64 = 32 << 20;

/// The share of a shard that new entries compete for. The rest is for entries that have had a hit.
const PROBATION_SHARE: f64 = 0.1;

/// The minimum space for new entries. If a stripe did not fit there, it would evict older ones.
const MIN_PROBATION_BYTES: f64 = 3_000_000.0;

/// The offset of large entries in their page-aligned allocation. It avoids 4K aliasing when the
/// kernel copies them: see [`Decoder::avoid_page_alignment`](infinicache_wire::Decoder).
const LEAD: usize = 1024;

/// Consecutive bytes of a stripe.
#[derive(Clone)]
struct Entry {
    /// The offset of `bytes` in the stripe.
    start: usize,
    bytes: Bytes,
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
pub struct HotCache(Arc<Shared>);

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
        Self(Arc::new(Shared {
            entries: Cache::with_options(options, Weight, IdState::default(), lifecycle),
            admission: Admission::new(capacity),
            flights: Flights::default(),
            capacity,
            hit_bytes: ShardedCounter::default(),
            miss_bytes: ShardedCounter::default(),
            inserted_bytes: AtomicU64::new(0),
        }))
    }

    /// Returns the current size and the counters.
    pub fn stats(&self) -> HotCacheStats {
        HotCacheStats {
            bytes: self.0.entries.weight(),
            capacity: self.0.capacity,
            hit_bytes: self.0.hit_bytes.get(),
            miss_bytes: self.0.miss_bytes.get(),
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
        self.0.entries.contains_key(&StripeId::new(write, stripe))
    }

    /// Inserts a whole value of one stripe that was just written.
    ///
    /// `value` should not be a slice of a much larger buffer, which it would keep alive.
    pub fn insert_value(&self, write: WriteId, value: Bytes) {
        let entry = Entry {
            start: 0,
            bytes: value,
        };
        self.0.entries.insert(StripeId::new(write, 0), entry);
    }

    /// Frees the entries of a value that will not be read again.
    pub fn remove(&self, write: WriteId, geometry: &Geometry) {
        for stripe in 0..geometry.stripes() {
            self.remove_stripe(StripeId::new(write, stripe));
        }
    }

    pub(crate) fn remove_stripe(&self, id: StripeId) {
        self.0.entries.remove(&id);
    }

    /// Returns `range` of a stripe if all of it is cached, and counts the hit.
    pub(crate) fn get_in_stripe(&self, id: StripeId, range: Range<usize>) -> Option<Hit> {
        let Entry { start, mut bytes } = self.0.entries.get(&id)?;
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
        self.0.hit_bytes.add(bytes as u64);
    }

    pub(crate) fn count_miss(&self, bytes: usize) {
        self.0.miss_bytes.add(bytes as u64);
    }

    /// Records that `range` of a stripe of a value of `size` bytes was not cached. Returns whether
    /// it should be [inserted](Self::insert).
    pub(crate) fn is_admitted(&self, id: StripeId, size: u64, range: Range<usize>) -> bool {
        let Shared {
            entries, capacity, ..
        } = &*self.0;
        if *capacity == 0 || size <= SMALL_VALUE {
            return *capacity > 0;
        }
        let activity = self.0.hit_bytes.get() + self.0.inserted_bytes.load(Relaxed);
        let has_room = || entries.weight() + range.len() as u64 <= capacity / 100 * LOOP_PERCENT;
        match self.0.admission.judge(id, range.clone(), activity) {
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

    /// Extends `range` to include what is cached of the stripe, which an insert replaces.
    pub(crate) fn with_cached(&self, id: StripeId, range: Range<usize>) -> Range<usize> {
        match self.0.entries.peek(&id) {
            Some(Entry { start, bytes }) => {
                range.start.min(start)..range.end.max(start + bytes.len())
            }
            None => range,
        }
    }

    /// Inserts the verified `units` of a stripe, of which the first begins at `start`.
    ///
    /// They are copied: a receive buffer can be much larger than its unit, and one buffer is
    /// cheaper to send.
    pub(crate) fn insert(&self, id: StripeId, start: usize, units: &[Bytes]) {
        let length: usize = units.iter().map(Bytes::len).sum();
        if length as u64 > self.0.capacity / 2 {
            return;
        }
        let lead = if length as u64 > SMALL_VALUE { LEAD } else { 0 };
        let mut copy = BytesMut::with_capacity(lead + length);
        copy.put_bytes(0, lead);
        copy.advance(lead);
        units.iter().for_each(|unit| copy.put_slice(unit));
        let bytes = copy.freeze();
        self.0.inserted_bytes.fetch_add(length as u64, Relaxed);
        self.0.entries.insert(id, Entry { start, bytes });
    }

    pub(crate) fn flights(&self) -> &Flights {
        &self.0.flights
    }
}

impl fmt::Debug for HotCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stats().fmt(f)
    }
}
