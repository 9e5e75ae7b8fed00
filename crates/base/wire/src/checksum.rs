//! The checksum that the writer of a unit computes and the reader verifies.
//!
//! A node verifies a unit before it stores it, when it reads it from disk, and for a `Get` of 0 bytes. It computes a
//! new checksum only for a `Duplicate`, after verifying the source.

use std::hash::Hasher;

use infinicache_host::blank;
use twox_hash::XxHash3_64;

use crate::id::ChunkId;

/// Returns the XXH3-64 of a unit, seeded with its position.
///
/// The seed is the XXH3-64 of the write ID, chunk index and unit number, so an intact unit that
/// belongs to another write, chunk or position also fails verification.
pub fn checksum(chunk: ChunkId, unit: u32, bytes: &[u8]) -> u64 {
    // By length and not by address, because a relay turns blank bytes into ordinary zeros.
    let bytes = blank::bytes(bytes.len()).map_or(bytes, |_| &bytes[..16]);
    XxHash3_64::oneshot_with_seed(seed(chunk, unit), bytes)
}

/// Returns a hasher that computes the [`checksum`] of a unit piece by piece. It does not know blank bytes.
pub fn hasher(chunk: ChunkId, unit: u32) -> impl Hasher {
    XxHash3_64::with_seed(seed(chunk, unit))
}

fn seed(chunk: ChunkId, unit: u32) -> u64 {
    let mut place = [0; 21];
    place[0..8].copy_from_slice(&chunk.write.epoch.to_le_bytes());
    place[8..16].copy_from_slice(&chunk.write.sequence.to_le_bytes());
    place[16] = chunk.index;
    place[17..21].copy_from_slice(&unit.to_le_bytes());
    XxHash3_64::oneshot(&place)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::WriteId;

    #[test]
    fn checksum_depends_on_position() {
        let chunk = ChunkId {
            write: WriteId {
                epoch: 1,
                sequence: 2,
            },
            index: 3,
        };
        let other = ChunkId { index: 4, ..chunk };
        let newer = ChunkId {
            write: WriteId {
                epoch: 1,
                sequence: 3,
            },
            ..chunk
        };
        let sum = checksum(chunk, 5, b"unit");
        assert_ne!(sum, checksum(chunk, 6, b"unit"));
        assert_ne!(sum, checksum(other, 5, b"unit"));
        assert_ne!(sum, checksum(newer, 5, b"unit"));
        assert_ne!(sum, checksum(chunk, 5, b"unjt"));
    }

    proptest::proptest! {
        #[test]
        fn pieces_have_the_checksum_of_the_whole(length in 0..70_000usize, piece in 1..40_000usize, unit: u32) {
            let chunk = ChunkId { write: WriteId { epoch: 1, sequence: 2 }, index: 3 };
            let bytes = Vec::from_iter((0..length).map(|at| (at % 251) as u8));
            let mut hasher = hasher(chunk, unit);
            bytes.chunks(piece).for_each(|piece| hasher.write(piece));
            assert_eq!(hasher.finish(), checksum(chunk, unit, &bytes));
        }
    }

    #[test]
    fn algorithm_is_pinned() {
        let chunk = ChunkId {
            write: WriteId {
                epoch: 1,
                sequence: 2,
            },
            index: 3,
        };
        let seed = XxHash3_64::oneshot(&[
            1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 4, 0, 0, 0,
        ]);
        assert_eq!(
            checksum(chunk, 4, b""),
            XxHash3_64::oneshot_with_seed(seed, b"")
        );
    }
}
