//! Decides how many values of a batch are read at once.
//!
//! Reads that start together share one exchange with each node. They use only spare buffer memory,
//! so values that wait for a slow client cannot block the reads of others.

/// The maximum buffer memory for one window, in bytes.
const MAX_BYTES: u64 = 12 << 20;

/// The maximum length of a range that shares a window. A longer one fills the links by itself.
const MAX_LENGTH: u64 = 2 << 20;

/// The memory that a read needs is estimated from at most this much of its value: one stripe.
const STRIPE_BYTES: u64 = 5 << 19;

/// The minimum that a value counts for, which limits a window to 512 values.
const MIN_BYTES: u64 = MAX_BYTES / 512;

/// The size and the number of values that a window takes even without spare memory.
const SMALL_VALUE: u64 = 16 << 10;
const MIN_SMALL_VALUES: u64 = 32;

/// The remaining capacity of a set of concurrent reads.
#[derive(Debug)]
pub struct Window {
    bytes: u64,
    count: u64,
}

impl Window {
    /// Creates a window that uses up to `spare_bytes` of [spare](crate::Budget::spare) memory.
    pub fn new(spare_bytes: usize) -> Self {
        Self {
            bytes: MAX_BYTES.min(spare_bytes as u64),
            count: 0,
        }
    }

    /// Returns whether a range of `length` bytes may share a window at all.
    pub fn suits(length: u64) -> bool {
        length <= MAX_LENGTH
    }

    /// Adds the read of `length` bytes of a value of `size` bytes, if it fits.
    pub fn try_add(&mut self, length: u64, size: u64) -> bool {
        // Parity adds half, as with the code 4+2.
        let bytes = (size.min(STRIPE_BYTES) * 3 / 2).max(MIN_BYTES);
        let is_small = size <= SMALL_VALUE;
        let fits =
            Self::suits(length) && bytes <= self.bytes || is_small && self.count < MIN_SMALL_VALUES;
        if fits {
            self.bytes = self.bytes.saturating_sub(bytes);
            self.count += 1;
        }
        fits
    }
}
