//! Computes how much of a node's memory a chunk uses.
//!
//! The node enforces its capacity and the proxy plans placement with the same formula, so a node
//! accepts every chunk that the proxy places on it.

/// Per-chunk overhead in bytes, for its table entry and label.
pub const CHUNK_OVERHEAD: u64 = 256;

/// Per-unit overhead in bytes, for its entry in the chunk and for the allocator.
pub const UNIT_OVERHEAD: u64 = 96;

/// Bytes of a label that [`CHUNK_OVERHEAD`] covers.
pub const LABEL_ALLOWANCE: usize = 128;

/// Returns the bytes of a label that exceed [`LABEL_ALLOWANCE`].
pub fn label_weight(label: usize) -> u64 {
    label.saturating_sub(LABEL_ALLOWANCE) as u64
}

/// Maximum size in bytes of a unit that shares pages with other units.
pub const SHARED_PAGES_MAX: u64 = 16 * 1024;

/// The page size in bytes that memory accounting assumes.
pub const PAGE: u64 = 4096;

/// Returns the memory used by a unit of `bytes` bytes. Large units are rounded up to whole pages.
pub fn unit_weight(bytes: u64) -> u64 {
    let taken = if bytes > SHARED_PAGES_MAX {
        bytes.next_multiple_of(PAGE)
    } else {
        bytes
    };
    taken + UNIT_OVERHEAD
}

/// Returns the memory used by a chunk of `bytes` bytes with a label of `label` bytes. All units
/// except the last have `unit` bytes.
pub fn footprint(bytes: u64, unit: u64, label: usize) -> u64 {
    let rest = match bytes.checked_rem(unit) {
        None | Some(0) => 0,
        Some(rest) => unit_weight(rest),
    };
    let full = bytes.checked_div(unit).unwrap_or(0) * unit_weight(unit);
    CHUNK_OVERHEAD + label_weight(label) + full + rest
}

/// Maximum key length in bytes for a value on disk. It is limited because labels stay in memory.
pub const MAX_KEY_LEN_ON_DISK: usize = 512;

/// Returns how many chunks a node with `memory` bytes can hold on a disk of `capacity` bytes.
///
/// Half of the memory is for buffers. In the other half, each full unit uses 256 bytes and each
/// chunk 1 KiB.
pub fn max_disk_chunks(memory: u64, capacity: u64) -> u64 {
    (memory / 2).saturating_sub(capacity >> 10) >> 10
}

/// Bytes that even the smallest node needs in addition to its chunks, for the process and its links.
pub const NODE_OVERHEAD: u64 = 32 << 20;

/// Returns the capacity in bytes of a node whose container has a memory limit of `limit` bytes.
///
/// This reserves 32 MiB and an eighth of the remainder, for the process, its allocator, and its links with
/// their socket queues. A node that exceeds the limit is killed and loses all its chunks.
pub fn capacity_within(limit: u64) -> u64 {
    limit.saturating_sub(NODE_OVERHEAD) / 8 * 7
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn footprint_sums_units_and_label() {
        for (bytes, unit, units) in [
            (0, 0, vec![]),
            (1000, 1000, vec![1000]),
            (2500, 1000, vec![1000, 1000, 500]),
            (16 << 10, 16 << 10, vec![16 << 10]),
            (40_000, 20_000, vec![20 << 10, 20 << 10]),
            ((256 << 10) + 1, 256 << 10, vec![256 << 10, 1]),
        ] {
            let taken: u64 = units.iter().map(|bytes| bytes + UNIT_OVERHEAD).sum();
            assert_eq!(footprint(bytes, unit, 0), CHUNK_OVERHEAD + taken, "{bytes}");
        }
        assert_eq!(footprint(0, 0, LABEL_ALLOWANCE + 7), CHUNK_OVERHEAD + 7);
    }
}
