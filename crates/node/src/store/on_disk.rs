//! Units whose bytes are on a disk. Each comes into the store as any other, and moves when it is written.

use std::sync::Arc;

use infinicache_wire::ChunkId;

use super::{
    Store,
    units::{Medium, Payload},
};
use crate::disk::DiskUnit;

/// A unit and its checksum, if it is on the disk.
pub(crate) fn get(store: &Store, id: ChunkId, number: u32) -> Option<(Arc<DiskUnit>, u64)> {
    let held = store.chunks.get(&id)?.units.get(number)?;
    match &held.payload {
        Payload::Own(Medium::Disk(unit)) => Some((unit.clone(), held.checksum)),
        _ => None,
    }
}

/// The unit with this checksum leaves memory, if it still is there: for the place at which it was
/// `written`, or else with its whole chunk.
pub(crate) fn settle(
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
            store.let_go(before);
        }
        (Some(_), None) => store.free(id),
        _ => {}
    }
}
