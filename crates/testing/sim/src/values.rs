//! Values that identify their write, and the position of their bytes.

use crate::swarm::Size;

/// The distance between two stamps. A stamp is eight bytes with the value's ID and its own offset.
pub(crate) const STAMP_INTERVAL: usize = 1 << 10;

/// The number of bits of an ID.
const ID_BITS: u32 = 40;

/// Returns the ID of the value that an operation writes. Its low two bits are the size class.
pub(crate) fn value_id(operation: u64, size: Size) -> u64 {
    operation << 2 | size as u64
}

/// Returns the length of the value with this ID.
pub(crate) fn length_of(id: u64) -> usize {
    let mixed = id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
    let length = match id & 3 {
        0 => 8 + mixed % 3_000,
        1 => 5_000 + mixed % 60_000,
        2 => 400_000 + mixed % 1_000_000,
        _ => 120_000 + mixed % 130_000,
    };
    length as usize
}

/// Generates the value with this ID. It starts with the ID.
pub(crate) fn bytes_of(id: u64) -> Vec<u8> {
    stamped(id, length_of(id))
}

/// Generates `length` bytes that start with `id`, and differ from those of any other ID in each stamp.
pub(crate) fn stamped(id: u64, length: usize) -> Vec<u8> {
    let block: Vec<u8> = (0..=u8::MAX)
        .map(|at| (id as u8).wrapping_mul(31).wrapping_add(at.wrapping_mul(7)))
        .collect();
    let mut bytes = block.repeat(length / block.len() + 1);
    for at in (0..length).step_by(STAMP_INTERVAL) {
        let stamp = (at as u64) << ID_BITS | id;
        bytes[at..at + 8].copy_from_slice(&stamp.to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

/// Returns the ID of the value that starts with `start`, or an error if no client wrote such a value.
pub(crate) fn id_of_start(start: &[u8]) -> Result<u64, String> {
    let id = start.first_chunk().map(|id| u64::from_le_bytes(*id));
    match id {
        Some(id) if id < 1 << ID_BITS && bytes_of(id).starts_with(start) => Ok(id),
        id => Err(format!(
            "read {} bytes that no client wrote, with ID {id:?}",
            start.len()
        )),
    }
}

/// Returns the ID of the value that has `bytes` at `offset`, which is that of a stamp.
pub(crate) fn id_of_range(offset: usize, bytes: &[u8]) -> Result<u64, String> {
    let id = bytes
        .first_chunk()
        .map(|stamp| u64::from_le_bytes(*stamp) % (1 << ID_BITS));
    id.filter(|id| bytes_of(*id).get(offset..offset + bytes.len()) == Some(bytes))
        .ok_or_else(|| format!("read bytes at {offset} that no client wrote, with ID {id:?}"))
}

/// Returns the ID of a value, or an error if no client wrote these bytes.
pub(crate) fn id_of(value: &[u8]) -> Result<u64, String> {
    match id_of_start(value)? {
        id if length_of(id) == value.len() => Ok(id),
        id => Err(format!("read only {} bytes of value {id}", value.len())),
    }
}
