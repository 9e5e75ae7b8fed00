//! Stores a node's chunks within a fixed capacity.
//!
//! ```text
//!            Put                 Finish                Delete
//! (nothing) -----> Pending -------------> Complete -------------> Dead
//!                     |                       |                     |
//!                     | Delete, Free,         | Free                | Free, dead timeout,
//!                     | pending timeout       |                     | store is full
//!                     +-----------------------+---------------------+----> (nothing)
//! ```
//!
//! Each chunk is charged its [`footprint`](infinicache_wire::footprint()), or weight, which the
//! proxy also uses for planning. The total never exceeds the capacity. The weight approximates real
//! memory use: labels and small units are packed into slabs, and large units take whole pages. When
//! space is needed, dead chunks are dropped, oldest first. Nothing else is ever dropped to make
//! space, because eviction is the proxy's decision.
//!
//! Chunks are readable in every state, because the proxy controls access. Pending chunks are read
//! to rebuild what another node lost, and dead ones by reads that were already in progress. Chunks
//! that a previous leader left unfinished also count as dead (see `stale`).
//!
//! The store does no I/O and reads no clock.

mod chunk;
mod deadlines;
mod inventory;
pub(crate) mod on_disk;
mod slab;
pub(crate) mod stale;
mod units;

#[cfg(test)]
mod model;

use std::{
    collections::hash_map::Entry,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_host::hash::IdMap;
use infinicache_wire::{
    ChunkId, LabelledUnit,
    footprint::{CHUNK_OVERHEAD, SHARED_PAGES_MAX, label_weight, unit_weight},
    inventory::Expiry,
};

pub use self::units::StoredUnit;
use self::{
    chunk::{Chunk, ChunkState, Owner, pack_label, pack_unit},
    deadlines::Deadlines,
    slab::{RECORD_MAX, Slabs},
    units::{Medium, Payload, UnitEntry, Units},
};

/// Exclusive upper bound on unit numbers. With 256 KiB units, that is 256 GiB per chunk.
pub const MAX_UNITS: u32 = 1 << 20;

// The footprint formula must agree on which units are packed into slabs.
const _: () = assert!(SHARED_PAGES_MAX == RECORD_MAX as u64);

/// The capacity and timeouts of a store.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum total size of all chunks in bytes, including overhead.
    pub capacity: u64,
    /// How long a pending chunk waits for its next unit.
    pub pending_timeout: Duration,
    /// How long a dead chunk is kept if it is not freed.
    pub dead_timeout: Duration,
}

/// The space used by a store and its chunk counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes used by all chunks.
    pub used: u64,
    /// Bytes used by pending chunks.
    pub pending: u64,
    /// Bytes used by dead chunks.
    pub dead: u64,
    /// Number of complete chunks.
    pub complete_chunks: u64,
    /// Number of pending chunks.
    pub pending_chunks: u64,
    /// Number of dead chunks.
    pub dead_chunks: u64,
}

/// The outcome of storing a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Put {
    /// The unit was stored.
    Stored,
    /// There is no space for the unit.
    Full,
    /// The chunk is complete or dead.
    Conflict,
}

/// The outcome of completing a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finish {
    /// The chunk is complete.
    Done,
    /// The stored units are not exactly the expected ones, or the chunk is dead.
    Incomplete,
    /// There is no space for the label.
    Full,
}

/// The numbers of chunks dropped by [`Store::expire`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expired {
    /// Pending chunks that received no unit within the timeout.
    pub abandoned: u64,
    /// Dead chunks that were not freed within the timeout.
    pub dead: u64,
}

/// The chunks of a node.
#[derive(Debug)]
pub struct Store {
    limits: Limits,
    chunks: IdMap<ChunkId, Chunk>,
    /// Labels and small units.
    slabs: Slabs<Owner>,
    usage: Usage,
    pending: Deadlines,
    dead: Deadlines,
    /// The sorted chunk IDs of the inventory in progress.
    listing: Vec<ChunkId>,
    /// The time of the last leader change, and the new leader's epoch.
    takeover: Option<(Instant, u64)>,
}

impl Store {
    /// Creates an empty store.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            chunks: IdMap::default(),
            slabs: Slabs::default(),
            usage: Usage::default(),
            pending: Deadlines::default(),
            dead: Deadlines::default(),
            listing: Vec::new(),
            takeover: None,
        }
    }

    /// Returns the current usage.
    pub fn usage(&self) -> Usage {
        self.usage
    }

    /// Returns the capacity and timeouts.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Returns whether the store has no complete or pending chunks. Dead chunks do not count.
    pub fn is_vacant(&self) -> bool {
        self.usage.complete_chunks == 0 && self.usage.pending_chunks == 0
    }

    /// Stores one unit of a pending chunk, replacing any unit with the same number.
    pub fn put(
        &mut self,
        now: Instant,
        id: ChunkId,
        number: u32,
        bytes: Bytes,
        checksum: u64,
    ) -> Put {
        if number >= MAX_UNITS {
            return Put::Full;
        }
        if self.is_stale(id) {
            self.free(id);
        }
        let weight = unit_weight(bytes.len() as u64);
        let (added, removed) = match self.chunks.get(&id) {
            None => (CHUNK_OVERHEAD + weight, 0),
            Some(chunk) if !matches!(chunk.state, ChunkState::Pending { .. }) => {
                return Put::Conflict;
            }
            Some(chunk) => {
                let replaced = chunk.units.get(number);
                let removed = replaced.map_or(0, |unit| unit_weight(unit.length() as u64));
                (weight, removed)
            }
        };
        if !self.make_room(added, removed) {
            return Put::Full;
        }

        let chunk = match self.chunks.entry(id) {
            Entry::Occupied(held) => held.into_mut(),
            Entry::Vacant(vacant) => {
                let due = now + self.limits.pending_timeout;
                self.pending.insert(due, id);
                self.usage.pending_chunks += 1;
                vacant.insert(Chunk {
                    units: Units::new(),
                    state: ChunkState::Pending { touched: now, due },
                    weight: 0,
                })
            }
        };
        if let ChunkState::Pending { touched, .. } = &mut chunk.state {
            *touched = now;
        }
        let payload = pack_unit(&mut self.slabs, id, number, bytes);
        let replaced = chunk.units.put(number, UnitEntry { payload, checksum });
        chunk.weight = chunk.weight + added - removed;
        self.usage.used = self.usage.used + added - removed;
        self.usage.pending = self.usage.pending + added - removed;
        if let Some(replaced) = replaced {
            self.release_payload(replaced.payload);
        }
        Put::Stored
    }

    /// Returns a unit that is in memory, whatever its chunk's state. A small unit is copied.
    pub fn get(&self, id: ChunkId, number: u32) -> Option<StoredUnit> {
        let held = self.chunks.get(&id)?.units.get(number)?;
        let bytes = match &held.payload {
            Payload::Own(Medium::Memory(bytes)) => bytes.clone(),
            Payload::Own(Medium::Disk(_)) => return None,
            Payload::Packed(place) => Bytes::copy_from_slice(self.slabs.get(*place)),
        };
        Some(StoredUnit {
            bytes,
            checksum: held.checksum,
        })
    }

    /// Returns the checksum of a unit of a pending chunk.
    pub(crate) fn pending_checksum(&self, id: ChunkId, number: u32) -> Option<u64> {
        let chunk = self.chunks.get(&id)?;
        let is_pending = matches!(chunk.state, ChunkState::Pending { .. });
        Some(chunk.units.get(number).filter(|_| is_pending)?.checksum)
    }

    /// Returns whether a chunk is stale: known only to clients of a previous leader.
    pub fn is_stale(&self, id: ChunkId) -> bool {
        let state = || self.chunks.get(&id).map(|chunk| &chunk.state);
        self.usage.dead_chunks > 0
            && matches!(state(), Some(ChunkState::Dead { is_stale: true, .. }))
    }

    /// Returns whether a chunk is complete and has exactly `count` units.
    pub fn is_complete(&self, id: ChunkId, count: u32) -> bool {
        let chunk = self.chunks.get(&id);
        chunk.is_some_and(|chunk| {
            matches!(chunk.state, ChunkState::Complete { .. }) && chunk.units.is_exactly(count)
        })
    }

    /// Returns whether a chunk exists and is not pending, that is, complete or dead.
    pub fn is_finished(&self, id: ChunkId) -> bool {
        let chunk = self.chunks.get(&id);
        chunk.is_some_and(|chunk| !matches!(chunk.state, ChunkState::Pending { .. }))
    }

    /// Returns the label of a complete chunk.
    pub fn label(&self, id: ChunkId) -> Option<&[u8]> {
        match &self.chunks.get(&id)?.state {
            ChunkState::Complete { label, .. } => Some(self.label_bytes(label)),
            _ => None,
        }
    }

    fn label_bytes<'a>(&'a self, label: &'a Payload<Box<[u8]>>) -> &'a [u8] {
        match label {
            Payload::Own(label) => label,
            Payload::Packed(place) => self.slabs.get(*place),
        }
    }

    /// Completes a chunk if it has exactly the units `0..count`.
    ///
    /// A chunk that is already complete with the same count keeps its label. With a count of 0, an
    /// unknown chunk is created empty and complete.
    pub fn finish(&mut self, id: ChunkId, count: u32, label: Bytes) -> Finish {
        if self.is_stale(id) {
            self.free(id);
        }
        let known = match self.chunks.get(&id) {
            None if count > 0 => return Finish::Incomplete,
            None => false,
            Some(chunk) => match &chunk.state {
                ChunkState::Complete { .. } if chunk.units.is_exactly(count) => {
                    return Finish::Done;
                }
                ChunkState::Pending { .. } if chunk.units.is_exactly(count) => true,
                _ => return Finish::Incomplete,
            },
        };
        let overhead = if known { 0 } else { CHUNK_OVERHEAD };
        let added = overhead + label_weight(label.len());
        if !self.make_room(added, 0) {
            return Finish::Full;
        }

        let label = pack_label(&mut self.slabs, id, &label);
        let chunk = self.chunks.entry(id).or_insert_with(|| Chunk {
            units: Units::new(),
            state: ChunkState::Complete {
                label: Payload::Own(Box::default()),
                expiry: Expiry::default(),
            },
            weight: 0,
        });
        if let ChunkState::Pending { due, .. } = chunk.state {
            self.pending.remove(due, id);
            self.usage.pending -= chunk.weight;
            self.usage.pending_chunks -= 1;
        }
        chunk.units.pack();
        chunk.state = ChunkState::Complete {
            label,
            expiry: Expiry::default(),
        };
        chunk.weight += added;
        self.usage.used += added;
        self.usage.complete_chunks += 1;
        Finish::Done
    }

    /// Stores and completes a single-unit chunk atomically.
    ///
    /// A chunk that is already complete is left unchanged.
    pub fn put_and_finish(
        &mut self,
        now: Instant,
        id: ChunkId,
        unit: &LabelledUnit,
        checksum: u64,
    ) -> Put {
        if !self.chunks.contains_key(&id) {
            return self.insert_complete(id, unit, checksum);
        }
        if self.is_complete(id, 1) {
            return Put::Stored;
        }
        let is_longer = |chunk: &Chunk| !chunk.units.is_exactly(1);
        if !self.is_stale(id) && self.chunks.get(&id).is_some_and(is_longer) {
            return Put::Conflict;
        }
        match self.put(now, id, 0, unit.unit(), checksum) {
            Put::Stored => {}
            refused => return refused,
        }
        match self.finish(id, 1, unit.label()) {
            Finish::Done => Put::Stored,
            Finish::Full | Finish::Incomplete => {
                self.free(id);
                Put::Full
            }
        }
    }

    /// Inserts a new chunk of one unit that is never pending, which is the usual small write.
    fn insert_complete(&mut self, id: ChunkId, whole: &LabelledUnit, checksum: u64) -> Put {
        let (label, unit) = (whole.label(), whole.unit());
        let weight = CHUNK_OVERHEAD + unit_weight(unit.len() as u64) + label_weight(label.len());
        if !self.make_room(weight, 0) {
            return Put::Full;
        }
        let payload = pack_unit(&mut self.slabs, id, 0, unit);
        let chunk = Chunk {
            units: Units::One(UnitEntry { payload, checksum }),
            state: ChunkState::Complete {
                label: pack_label(&mut self.slabs, id, &label),
                expiry: Expiry::default(),
            },
            weight,
        };
        self.chunks.insert(id, chunk);
        self.usage.used += weight;
        self.usage.complete_chunks += 1;
        Put::Stored
    }

    /// Sets a complete chunk's expiry, unless a later change is known. Returns whether it exists.
    pub fn set_expiry(&mut self, id: ChunkId, change: Expiry) -> bool {
        let chunk = self.chunks.get_mut(&id).map(|chunk| &mut chunk.state);
        let Some(ChunkState::Complete { expiry, .. }) = chunk else {
            return false;
        };
        if change.sequence > expiry.sequence {
            *expiry = change;
        }
        true
    }

    /// Marks a complete chunk as dead, or frees a pending one.
    pub fn delete(&mut self, now: Instant, id: ChunkId) {
        match self.chunks.get(&id).map(|chunk| &chunk.state) {
            Some(ChunkState::Pending { .. }) => self.free(id),
            Some(ChunkState::Complete { .. }) => {
                let due = now + self.limits.dead_timeout;
                self.change_state(
                    id,
                    ChunkState::Dead {
                        due,
                        is_stale: false,
                    },
                );
            }
            Some(ChunkState::Dead { .. }) | None => {}
        }
    }

    /// Moves a chunk to a new state, if it exists.
    fn change_state(&mut self, id: ChunkId, state: ChunkState) {
        let Some(chunk) = self.chunks.get_mut(&id) else {
            return;
        };
        let weight = chunk.weight;
        let before = std::mem::replace(&mut chunk.state, state);
        self.leave_state(id, before, weight);
        match self.chunks[&id].state {
            ChunkState::Pending { due, .. } => {
                self.pending.insert(due, id);
                self.usage.pending += weight;
                self.usage.pending_chunks += 1;
            }
            ChunkState::Complete { .. } => self.usage.complete_chunks += 1,
            ChunkState::Dead { due, .. } => {
                self.dead.insert(due, id);
                self.usage.dead += weight;
                self.usage.dead_chunks += 1;
            }
        }
    }

    /// Frees a chunk, whatever its state.
    pub fn free(&mut self, id: ChunkId) {
        while let Some(place) = self.chunks.get_mut(&id).and_then(Chunk::pop_packed) {
            self.release_payload::<()>(Payload::Packed(place));
        }
        let Some(chunk) = self.chunks.remove(&id) else {
            return;
        };
        self.usage.used -= chunk.weight;
        self.leave_state(id, chunk.state, chunk.weight);
    }

    /// Removes a chunk from the accounting and deadlines of its former state.
    fn leave_state(&mut self, id: ChunkId, state: ChunkState, weight: u64) {
        match state {
            ChunkState::Pending { due, .. } => {
                self.pending.remove(due, id);
                self.usage.pending -= weight;
                self.usage.pending_chunks -= 1;
            }
            ChunkState::Complete { label, .. } => {
                self.usage.complete_chunks -= 1;
                self.release_payload(label);
            }
            ChunkState::Dead { due, .. } => {
                self.dead.remove(due, id);
                self.usage.dead -= weight;
                self.usage.dead_chunks -= 1;
            }
        }
    }

    /// Frees all chunks.
    pub fn clear(&mut self) {
        *self = Self::new(self.limits);
    }

    /// Frees the chunks whose timeout has expired. Visits only chunks whose deadline has passed.
    pub fn expire(&mut self, now: Instant) -> Expired {
        let mut expired = Expired::default();
        while let Some(id) = self.pending.due(now) {
            if !self.postpone(now, id) {
                self.free(id);
                expired.abandoned += 1;
            }
        }
        while let Some(id) = self.dead.due(now) {
            self.free(id);
            expired.dead += 1;
        }
        shrink_table(&mut self.chunks);
        expired
    }

    /// Frees a payload that no chunk refers to, and updates the owner of any record that moves.
    fn release_payload<T>(&mut self, payload: Payload<T>) {
        let Payload::Packed(place) = payload else {
            return;
        };
        let Some(moved) = self.slabs.remove(place) else {
            return;
        };
        let chunk = self.chunks.get_mut(&moved.chunk);
        let at = chunk.and_then(|chunk| chunk.place_mut(moved.part));
        let at = at.expect("every slab record belongs to a chunk");
        *at = at.in_place_of(place);
    }

    /// Moves a pending chunk's deadline to one timeout after its last unit. Returns `false` if that
    /// time has already passed.
    ///
    /// This runs once per timeout, which is cheaper than moving the deadline on every put.
    fn postpone(&mut self, now: Instant, id: ChunkId) -> bool {
        let timeout = self.limits.pending_timeout;
        let Some(chunk) = self.chunks.get_mut(&id) else {
            return false;
        };
        let ChunkState::Pending { touched, due } = &mut chunk.state else {
            return false;
        };
        let later = *touched + timeout;
        if later <= now {
            return false;
        }
        self.pending.remove(*due, id);
        self.pending.insert(later, id);
        *due = later;
        true
    }

    /// Frees dead chunks, oldest first, until `added` bytes fit in place of `removed` bytes.
    /// Returns `false` if that is not possible.
    fn make_room(&mut self, added: u64, removed: u64) -> bool {
        let fits = |usage: &Usage, reclaimed: u64| {
            usage.used - removed - reclaimed + added <= self.limits.capacity
        };
        // Do not break reads of dead chunks if freeing them all would not be enough.
        if !fits(&self.usage, self.usage.dead) {
            return false;
        }
        while self.usage.used - removed + added > self.limits.capacity {
            let Some(oldest) = self.dead.first() else {
                return false;
            };
            self.free(oldest);
        }
        true
    }
}

/// Shrinks the table when it is mostly empty, because empty slots are not accounted for.
fn shrink_table(chunks: &mut IdMap<ChunkId, Chunk>) {
    const SMALL: usize = 4096;
    let held = chunks.len();
    if chunks.capacity() > SMALL && chunks.capacity() / 4 > held {
        chunks.shrink_to(held * 2);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use infinicache_wire::{
        WriteId, footprint,
        footprint::{LABEL_ALLOWANCE, UNIT_OVERHEAD},
    };

    use super::*;

    const UNIT: usize = 1000;
    const UNIT_WEIGHT: u64 = UNIT as u64 + UNIT_OVERHEAD;

    fn chunk(sequence: u64) -> ChunkId {
        ChunkId {
            write: WriteId { epoch: 1, sequence },
            index: 0,
        }
    }

    fn bytes(fill: u8) -> Bytes {
        vec![fill; UNIT].into()
    }

    fn store(capacity: u64) -> Store {
        Store::new(Limits {
            capacity,
            pending_timeout: Duration::from_secs(60),
            dead_timeout: Duration::from_secs(300),
        })
    }

    /// Returns a store with space for `chunks` single-unit chunks.
    fn room_for(chunks: u64) -> Store {
        store(chunks * (CHUNK_OVERHEAD + UNIT_WEIGHT))
    }

    fn put_one(store: &mut Store, now: Instant, id: ChunkId) -> Put {
        store.put(now, id, 0, bytes(1), 1)
    }

    fn complete_one(store: &mut Store, now: Instant, id: ChunkId) {
        assert_eq!(put_one(store, now, id), Put::Stored);
        assert_eq!(store.finish(id, 1, Bytes::new()), Finish::Done);
    }

    #[test]
    fn units_are_readable_in_every_state() {
        let (mut store, now) = (room_for(3), Instant::now());
        put_one(&mut store, now, chunk(1));
        let held = || {
            Some(StoredUnit {
                bytes: bytes(1),
                checksum: 1,
            })
        };
        assert_eq!(store.get(chunk(1), 0), held());
        store.finish(chunk(1), 1, Bytes::new());
        assert_eq!(store.get(chunk(1), 0), held());
        store.delete(now, chunk(1));
        assert_eq!(store.get(chunk(1), 0), held());
        store.free(chunk(1));
        assert_eq!(store.get(chunk(1), 0), None);
        assert_eq!(store.usage(), Usage::default());
    }

    #[test]
    fn small_units_and_labels_release_the_read_buffer() {
        let (mut store, now) = (store(1 << 20), Instant::now());
        let buffer = Arc::new([7; 30_000]);
        let read = Bytes::from_owner(Shared(Arc::clone(&buffer)));
        store.put(now, chunk(1), 0, read.slice(..RECORD_MAX), 1);
        store.finish(chunk(1), 1, read.slice(..10));
        store.put(now, chunk(2), 0, read.slice(..=RECORD_MAX), 1);
        drop(read);
        assert_eq!(Arc::strong_count(&buffer), 2, "a large unit is not copied");
        store.free(chunk(2));
        assert_eq!(Arc::strong_count(&buffer), 1);
        assert_eq!(store.get(chunk(1), 0).unwrap().bytes, buffer[..RECORD_MAX]);
        assert_eq!(store.label(chunk(1)), Some(&buffer[..10]));
    }

    struct Shared(Arc<[u8; 30_000]>);

    impl AsRef<[u8]> for Shared {
        fn as_ref(&self) -> &[u8] {
            &self.0[..]
        }
    }

    #[test]
    fn finish_requires_exactly_the_expected_units() {
        let (mut store, now) = (room_for(4), Instant::now());
        let finish = |store: &mut Store, count| store.finish(chunk(1), count, "l".into());
        assert_eq!(finish(&mut store, 1), Finish::Incomplete);
        store.put(now, chunk(1), 1, bytes(1), 0);
        assert_eq!(finish(&mut store, 2), Finish::Incomplete);
        assert_eq!(finish(&mut store, 1), Finish::Incomplete);
        store.put(now, chunk(1), 0, bytes(0), 0);
        assert_eq!(finish(&mut store, 1), Finish::Incomplete);
        assert_eq!(finish(&mut store, 3), Finish::Incomplete);
        assert_eq!(finish(&mut store, 2), Finish::Done);
        assert_eq!(finish(&mut store, 2), Finish::Done, "repeated");
        assert_eq!(finish(&mut store, 3), Finish::Incomplete);
        assert_eq!(store.label(chunk(1)), Some(&b"l"[..]));
        store.delete(now, chunk(1));
        assert_eq!(finish(&mut store, 2), Finish::Incomplete);
    }

    #[test]
    fn empty_chunk_can_be_finished() {
        let mut store = room_for(1);
        assert_eq!(store.finish(chunk(1), 0, Bytes::new()), Finish::Done);
        assert_eq!(store.usage().complete_chunks, 1);
        assert_eq!(store.usage().used, CHUNK_OVERHEAD);
        assert!(!store.is_vacant());
    }

    #[test]
    fn footprint_matches_usage_exactly() {
        let (mut store, now) = (
            store(footprint(3 * UNIT as u64, UNIT as u64, 0)),
            Instant::now(),
        );
        for number in 0..3 {
            assert_eq!(store.put(now, chunk(1), number, bytes(1), 0), Put::Stored);
        }
        let label = Bytes::from(vec![0; LABEL_ALLOWANCE]);
        assert_eq!(store.finish(chunk(1), 3, label), Finish::Done);
        assert_eq!(store.usage().used, store.limits().capacity);
    }

    #[test]
    fn repeated_put_replaces_the_unit() {
        let (mut store, now) = (room_for(2), Instant::now());
        for _ in 0..3 {
            assert_eq!(put_one(&mut store, now, chunk(1)), Put::Stored);
        }
        assert_eq!(store.usage().used, CHUNK_OVERHEAD + UNIT_WEIGHT);
        store.put(now, chunk(1), 0, "short".into(), 2);
        assert_eq!(store.usage().used, CHUNK_OVERHEAD + UNIT_OVERHEAD + 5);
        assert_eq!(store.get(chunk(1), 0).unwrap().bytes, "short");
    }

    #[test]
    fn put_to_complete_or_dead_chunk_conflicts() {
        let (mut store, now) = (room_for(2), Instant::now());
        complete_one(&mut store, now, chunk(1));
        assert_eq!(put_one(&mut store, now, chunk(1)), Put::Conflict);
        store.delete(now, chunk(1));
        assert_eq!(put_one(&mut store, now, chunk(1)), Put::Conflict);
    }

    #[test]
    fn full_store_rejects_puts_and_keeps_its_chunks() {
        let (mut store, now) = (room_for(2), Instant::now());
        complete_one(&mut store, now, chunk(1));
        put_one(&mut store, now, chunk(2));
        assert_eq!(put_one(&mut store, now, chunk(3)), Put::Full);
        assert_eq!(store.put(now, chunk(2), 1, bytes(2), 0), Put::Full);
        let long = Bytes::from(vec![0; LABEL_ALLOWANCE + 1]);
        assert_eq!(store.finish(chunk(2), 1, long), Finish::Full);
        assert_eq!(
            put_one(&mut store, now, chunk(2)),
            Put::Stored,
            "replacing a unit needs no extra space"
        );
        assert_eq!(store.usage().used, store.limits().capacity);
        assert!(store.get(chunk(1), 0).is_some());
    }

    #[test]
    fn oldest_dead_chunks_are_freed_as_needed() {
        let (mut store, now) = (room_for(3), Instant::now());
        for sequence in 1..=3 {
            complete_one(&mut store, now, chunk(sequence));
        }
        store.delete(now, chunk(2));
        store.delete(now + Duration::from_secs(1), chunk(1));
        assert_eq!(put_one(&mut store, now, chunk(4)), Put::Stored);
        assert!(store.get(chunk(2), 0).is_none());
        assert!(store.get(chunk(1), 0).is_some());
    }

    #[test]
    fn dead_chunks_stay_if_freeing_them_is_not_enough() {
        let (mut store, now) = (room_for(2), Instant::now());
        complete_one(&mut store, now, chunk(1));
        complete_one(&mut store, now, chunk(2));
        store.delete(now, chunk(1));
        let large = Bytes::from(vec![0; 3 * UNIT]);
        assert_eq!(store.put(now, chunk(3), 0, large, 0), Put::Full);
        assert!(store.get(chunk(1), 0).is_some());
    }

    #[test]
    fn delete_and_free_ignore_unknown_chunks() {
        let mut store = room_for(1);
        store.delete(Instant::now(), chunk(1));
        store.free(chunk(1));
        assert_eq!(store.usage(), Usage::default());
    }

    #[test]
    fn delete_frees_a_pending_chunk() {
        let (mut store, now) = (room_for(1), Instant::now());
        put_one(&mut store, now, chunk(1));
        store.delete(now, chunk(1));
        assert_eq!(store.usage(), Usage::default());
        assert_eq!(put_one(&mut store, now, chunk(1)), Put::Stored);
    }

    #[test]
    fn pending_timeout_counts_from_the_last_unit() {
        let (mut store, start) = (room_for(4), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        put_one(&mut store, at(0), chunk(1));
        put_one(&mut store, at(0), chunk(2));
        store.put(at(30), chunk(1), 1, bytes(1), 0);
        let gone = |abandoned| Expired { abandoned, dead: 0 };
        assert_eq!(store.expire(at(59)), gone(0));
        assert_eq!(store.expire(at(60)), gone(1));
        assert!(store.get(chunk(1), 0).is_some());
        assert!(store.get(chunk(2), 0).is_none());
        assert_eq!(store.expire(at(89)), gone(0));
        assert_eq!(store.expire(at(90)), gone(1));
        assert_eq!(store.usage(), Usage::default());
    }

    #[test]
    fn dead_chunks_expire_and_complete_ones_do_not() {
        let (mut store, start) = (room_for(2), Instant::now());
        complete_one(&mut store, start, chunk(1));
        complete_one(&mut store, start, chunk(2));
        store.delete(start, chunk(1));
        assert_eq!(
            store.expire(start + Duration::from_secs(299)),
            Expired::default()
        );
        let day = start + Duration::from_secs(86_400);
        assert_eq!(
            store.expire(day),
            Expired {
                abandoned: 0,
                dead: 1
            }
        );
        assert!(store.get(chunk(2), 0).is_some());
        assert_eq!(store.usage().dead, 0);
    }

    #[test]
    fn unit_numbers_beyond_the_limit_are_rejected() {
        let (mut store, now) = (room_for(2), Instant::now());
        let mut put = |number| store.put(now, chunk(1), number, bytes(1), 0);
        assert_eq!(put(MAX_UNITS), Put::Full);
        assert_eq!(put(u32::MAX), Put::Full);
        assert_eq!(put(MAX_UNITS - 1), Put::Stored);
    }

    #[test]
    fn store_with_only_dead_chunks_is_vacant() {
        let (mut store, now) = (room_for(2), Instant::now());
        assert!(store.is_vacant());
        put_one(&mut store, now, chunk(1));
        assert!(!store.is_vacant());
        store.finish(chunk(1), 1, Bytes::new());
        assert!(!store.is_vacant());
        store.delete(now, chunk(1));
        assert!(store.is_vacant());
    }

    #[test]
    fn latest_expiry_change_wins() {
        let (mut store, now) = (room_for(2), Instant::now());
        let change = |sequence, at_ms| Expiry { sequence, at_ms };
        put_one(&mut store, now, chunk(1));
        assert!(!store.set_expiry(chunk(1), change(1, 5)), "not complete");
        store.finish(chunk(1), 1, Bytes::new());
        assert!(store.set_expiry(chunk(1), change(2, 7)));
        assert!(store.set_expiry(chunk(1), change(1, 5)));
        let page = store.inventory(None).into_bytes();
        let entries = infinicache_wire::inventory::read_page(page).unwrap();
        assert_eq!(entries[0].expiry, change(2, 7));
        store.delete(now, chunk(1));
        assert!(!store.set_expiry(chunk(1), change(3, 9)), "dead");
    }

    #[test]
    fn inventory_pages_list_all_complete_chunks() {
        const CHUNKS: u64 = 10_000;
        let (mut store, now) = (store(1 << 30), Instant::now());
        for sequence in (0..CHUNKS).rev() {
            complete_one(&mut store, now, chunk(sequence));
        }
        put_one(&mut store, now, chunk(CHUNKS));
        let (mut listed, mut pages, mut after) = (Vec::new(), 0, None);
        loop {
            let page = store.inventory(after).into_bytes();
            let entries = infinicache_wire::inventory::read_page(page).unwrap();
            let Some(last) = entries.last() else { break };
            after = Some(last.chunk);
            listed.extend(entries.into_iter().map(|entry| entry.chunk));
            pages += 1;
            // A chunk that is freed between pages is omitted.
            store.free(chunk(CHUNKS - 1));
        }
        let expected: Vec<ChunkId> = (0..CHUNKS - 1).map(chunk).collect();
        assert!(listed == expected, "{} listed", listed.len());
        assert!(pages > 1);
    }

    #[test]
    fn table_shrinks_when_mostly_empty() {
        let (mut store, now) = (store(1 << 30), Instant::now());
        for sequence in 0..20_000 {
            store.finish(chunk(sequence), 0, Bytes::new());
        }
        for sequence in 0..20_000 {
            store.free(chunk(sequence));
        }
        store.expire(now);
        assert!(store.chunks.capacity() < 4096);
    }
}
