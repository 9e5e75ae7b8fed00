//! A chunk's units, state and memory footprint.

use std::time::Instant;

use bytes::Bytes;
use infinicache_wire::{
    ChunkId,
    footprint::{CHUNK_OVERHEAD, UNIT_OVERHEAD},
    inventory::Expiry,
};

use super::{
    slab::{Place, RECORD_MAX, Slabs},
    units::{Medium, Payload, UnitEntry, Units},
};

/// The number of reads of a unit that copy it into the socket. Many units are read only once.
const COPIED_READS: usize = 1;

#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) units: Units,
    pub(super) state: ChunkState,
    /// Bytes charged against the node's capacity, including overhead.
    pub(super) weight: u64,
}

/// The owner of a slab record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner {
    pub(super) chunk: ChunkId,
    pub(super) part: Part,
}

/// The part of a chunk that a slab record holds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    Label,
    Unit(u32),
}

/// Stores unit `number` of a chunk: in a slab if it is small.
pub(super) fn pack_unit(
    slabs: &mut Slabs<Owner>,
    chunk: ChunkId,
    number: u32,
    bytes: Bytes,
) -> Payload<Medium> {
    let part = Part::Unit(number);
    // A small unit may be a slice of the decoder's buffer. Copying it releases that buffer.
    if bytes.len() <= RECORD_MAX {
        Payload::Packed(slabs.insert(&bytes, Owner { chunk, part }))
    } else {
        let bytes = infinicache_zero_copy::register(bytes, COPIED_READS);
        Payload::Own(Medium::Memory(bytes))
    }
}

/// Stores the label of a chunk: in a slab if it is small.
pub(super) fn pack_label(
    slabs: &mut Slabs<Owner>,
    chunk: ChunkId,
    label: &[u8],
) -> Payload<Box<[u8]>> {
    let part = Part::Label;
    match label.len() {
        1..=RECORD_MAX => Payload::Packed(slabs.insert(label, Owner { chunk, part })),
        _ => Payload::Own(label.into()),
    }
}

impl Chunk {
    /// Returns the slab location of `part`, if it is packed.
    pub(super) fn place_mut(&mut self, part: Part) -> Option<&mut Place> {
        match part {
            Part::Unit(number) => match &mut self.units.get_mut(number)?.payload {
                Payload::Packed(place) => Some(place),
                Payload::Own(_) => None,
            },
            Part::Label => match &mut self.state {
                ChunkState::Complete {
                    label: Payload::Packed(place),
                    ..
                } => Some(place),
                _ => None,
            },
        }
    }

    /// Removes the label and then units until it finds a packed one, and returns that one's
    /// location. Returns `None` once all are removed.
    pub(super) fn pop_packed(&mut self) -> Option<Place> {
        if let ChunkState::Complete { label, .. } = &mut self.state
            && let Payload::Packed(place) = std::mem::replace(label, Payload::Own(Box::default()))
        {
            return Some(place);
        }
        loop {
            if let Payload::Packed(place) = self.units.pop()?.payload {
                return Some(place);
            }
        }
    }
}

#[derive(Debug)]
pub(super) enum ChunkState {
    /// Being written.
    Pending {
        /// When the last unit arrived.
        touched: Instant,
        /// The chunk's entry in the deadline set. Never later than its actual deadline.
        due: Instant,
    },
    /// Fully written.
    Complete {
        /// Opaque metadata that the writer stored with the chunk.
        label: Payload<Box<[u8]>>,
        /// The latest expiry change. The node only stores it; the proxy enforces it.
        expiry: Expiry,
    },
    /// Deleted, but still readable by reads that are in progress.
    Dead {
        /// When the chunk is freed if the proxy has not freed it.
        due: Instant,
        /// True if the leader does not know this chunk, and may write another with the same ID.
        is_stale: bool,
    },
}

// The overheads are shared with the proxy. These assertions check that they cover the real cost. A
// table slot holds a chunk, its ID and a control byte, and the load factor is between 7/16 and 7/8.
const SLOT: u64 = 16 * (size_of::<ChunkId>() + size_of::<Chunk>() + 1) as u64 / 11;
// A typical label takes 64 bytes. A deadline takes less, and a chunk never has both.
const LABEL: u64 = 64 + size_of::<Owner>() as u64;
// Each slab record has an owner. In a multi-unit chunk, each unit also has a vector entry.
const ALONE: u64 = size_of::<Owner>() as u64;
const AMONG_OTHERS: u64 = (size_of::<Owner>() + size_of::<UnitEntry>()) as u64;
const _: () = assert!(SLOT + LABEL + ALONE < CHUNK_OVERHEAD + UNIT_OVERHEAD);
const _: () = assert!(SLOT + LABEL + 2 * AMONG_OTHERS < CHUNK_OVERHEAD + 2 * UNIT_OVERHEAD);
