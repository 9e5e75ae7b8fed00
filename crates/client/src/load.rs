//! The schedule by which many hosts load the same files without crowding the same nodes.
//!
//! Cut the files into requests, and run [`WINDOW`] of them at a time in the [`order`] of this module,
//! each with its file's [`ObjectReader`](crate::ObjectReader). The Python package loads models this way.
//!
//! A [`Meter`] tells where the bytes of a load came from, and what it waited for.

pub(crate) mod meter;
mod scheduling;
pub(crate) mod summary;

use infinicache_host::random;

pub use self::{
    meter::{Measurement, Meter},
    summary::Summary,
};

/// The size of a request whose bytes go directly to their destination.
pub const REQUEST_BYTES: usize = 128 << 20;

/// The size of a request that needs temporary memory, for example on its way to a GPU.
pub const STAGING_BYTES: usize = 8 << 20;

/// The number of concurrent requests.
pub const WINDOW: usize = 4;

/// The span within which hosts differ. Its 64 parts have 10 chunks on each of 64 nodes. With more, hosts
/// would fetch a model that does not fit into the cache at different times, and so each for itself.
pub(crate) const BLOCK_BYTES: u64 = 2 << 30;

/// Returns the order in which to run requests of these `sizes`, as indexes. Each block of consecutive
/// requests starts at a random one.
pub fn order(sizes: &[u64]) -> Vec<usize> {
    order_from(sizes, random::u32().unwrap_or(0))
}

fn order_from(sizes: &[u64], random: u32) -> Vec<usize> {
    let mut order = Vec::from_iter(0..sizes.len());
    let mut first = 0;
    let mut bytes = 0_u64;
    for (index, size) in sizes.iter().enumerate() {
        bytes = bytes.saturating_add(*size);
        if bytes >= BLOCK_BYTES || index + 1 == sizes.len() {
            let block = &mut order[first..=index];
            block.rotate_left(((block.len() as u64 * u64::from(random)) >> 32) as usize);
            first = index + 1;
            bytes = 0;
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_block_is_rotated_by_itself() {
        assert_eq!(
            order_from(&[BLOCK_BYTES / 4; 6], 1 << 31),
            [2, 3, 0, 1, 5, 4]
        );
        assert_eq!(order_from(&[1, 1, 1], u32::MAX), [2, 0, 1]);
        assert!(order(&[]).is_empty());
    }
}
