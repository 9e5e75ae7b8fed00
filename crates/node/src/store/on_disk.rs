//! Units stored on disk. A unit enters the store in memory, and moves once it has been written.

use std::sync::Arc;

use infinicache_wire::ChunkId;

use super::{
    Store,
    units::{Medium, Payload},
};
use crate::disk::{DiskUnit, WantedUnit};

/// Returns a unit, if it is on disk.
pub(crate) fn get(store: &Store, chunk: ChunkId, number: u32) -> Option<WantedUnit> {
    let held = store.chunks.get(&chunk)?.units.get(number)?;
    let Payload::Own(Medium::Disk(unit)) = &held.payload else {
        return None;
    };
    Some(WantedUnit {
        unit: unit.clone(),
        chunk,
        number,
        checksum: held.checksum,
    })
}

/// Returns whether any unit of a chunk is still in memory, where a failed write would lose it.
pub(crate) fn is_being_written(store: &Store, id: ChunkId, units: u32) -> bool {
    let Some(chunk) = store.chunks.get(&id) else {
        return false;
    };
    let mut held = (0..units).map_while(|number| chunk.units.get(number));
    held.any(|unit| !matches!(unit.payload, Payload::Own(Medium::Disk(_))))
}

/// Releases the memory of the unit with this checksum, if it is still in memory. The unit then
/// refers to its `written` location. If the write failed, its whole chunk is freed.
pub(crate) fn finish_write(
    store: &mut Store,
    id: ChunkId,
    number: u32,
    checksum: u64,
    written: Option<DiskUnit>,
) {
    let held = store
        .chunks
        .get_mut(&id)
        .and_then(|it| it.units.get_mut(number));
    let held = held.filter(|it| {
        it.checksum == checksum && !matches!(it.payload, Payload::Own(Medium::Disk(_)))
    });
    match (held, written) {
        (Some(held), Some(unit)) if held.length() == unit.length => {
            let before = std::mem::replace(
                &mut held.payload,
                Payload::Own(Medium::Disk(Arc::new(unit))),
            );
            store.release_payload(before);
        }
        (Some(_), None) => store.free(id),
        _ => {}
    }
}
