//! Maps an object's bytes to stripes, units and chunks.
//!
//! Equal-sized units are assigned to the data chunks round-robin, one full stripe after another.
//! The last stripe is split separately, into shorter units:
//!
//! ```text
//!  k = 3, p = 2         data             parity
//!  full stripe      [####][####][####]  [####][####]     unit bytes each
//!  last stripe      [##  ][##  ][#   ]  [##  ][##  ]     shorter; the last data unit is shortest
//! ```
//!
//! For coding, a unit is treated as zero-padded to the longest in its stripe. The padding is never
//! stored or sent, and a data unit of the last stripe may be empty. The layout depends only on the
//! size and the code.

use std::ops::Range;

use crate::code::Code;

/// Maximum unit size in bytes.
///
/// Each unit costs a frame, an acknowledgment and a process wakeup: with 128 KiB, streams are 10%
/// slower. With 512 KiB, values of a few MiB have too few stripes to pipeline, and are 25% slower.
pub const UNIT_MAX: usize = 256 * 1024;

/// Unit sizes are rounded up to a multiple of this: one cache line, and the widest SIMD vector.
pub const UNIT_ALIGN: usize = 64;

/// Maximum object size in bytes: 2^32 - 1 stripes of the narrowest code, about 1 PiB.
pub const MAX_SIZE: u64 = u32::MAX as u64 * UNIT_MAX as u64;

/// The layout of one object.
///
/// Out-of-range units, chunks and stripes are treated as empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    size: u64,
    code: Code,
    unit: u32,
}

impl Geometry {
    /// Returns the layout of an object of `size` bytes. The size is capped at [`MAX_SIZE`].
    pub fn new(size: u64, code: Code) -> Self {
        let size = size.min(MAX_SIZE);
        Self {
            size,
            code,
            unit: unit_size(size, code, UNIT_MAX) as u32,
        }
    }

    /// Returns the layout for an object of unknown size that has at least one full stripe of
    /// [`UNIT_MAX`] units. Every stripe is full, and [`size`](Self::size) exceeds any real object.
    ///
    /// Call [`with_size`](Self::with_size) once the size is known. The full stripes written until
    /// then keep their layout.
    pub fn unbounded(code: Code) -> Self {
        Self {
            size: code.data() as u64 * MAX_SIZE,
            code,
            unit: UNIT_MAX as u32,
        }
    }

    /// Returns the layout for `size` bytes with the same code.
    pub fn with_size(self, size: u64) -> Self {
        Self::new(size, self.code)
    }

    /// Returns the object's size in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the object's code.
    pub fn code(&self) -> Code {
        self.code
    }

    /// Returns the size of a full unit in bytes. It is 0 only for an empty object.
    pub fn unit(&self) -> usize {
        self.unit as usize
    }

    /// Returns the number of data bytes in a full stripe.
    pub fn stripe(&self) -> usize {
        self.code.data() * self.unit()
    }

    /// Returns the number of stripes, which is 0 for an empty object.
    pub fn stripes(&self) -> u32 {
        self.stripes_to(self.size)
    }

    /// Returns the number of data bytes in `stripe`.
    pub fn stripe_len(&self, stripe: u32) -> usize {
        let rest = self.size - self.stripe_offset(stripe);
        rest.min(self.stripe() as u64) as usize
    }

    /// Returns the offset of `stripe` in the object, or [`size`](Self::size) if it is out of range.
    pub fn stripe_offset(&self, stripe: u32) -> u64 {
        // Cannot overflow: there are fewer than 2^32 stripes, of less than 2^26 bytes each.
        (u64::from(stripe) * self.stripe() as u64).min(self.size)
    }

    /// Returns the length in bytes of the unit of `chunk` in `stripe`.
    ///
    /// It is 0 for the trailing data chunks of a short last stripe. Parity units are as long as
    /// data unit 0, the longest.
    pub fn unit_len(&self, stripe: u32, chunk: usize) -> usize {
        if chunk >= self.code.width() {
            return 0;
        }
        let len = self.stripe_len(stripe);
        let longest = match stripe {
            0 => self.unit(),
            _ => unit_size(len as u64, self.code, self.unit()),
        };
        let before = if chunk < self.code.data() {
            chunk * longest
        } else {
            0
        };
        len.saturating_sub(before).min(longest)
    }

    /// Returns the number of non-empty units in `chunk`. Only the unit of the last stripe can be
    /// empty.
    pub fn chunk_units(&self, chunk: usize) -> u32 {
        match self.stripes().checked_sub(1) {
            Some(last) if chunk < self.code.width() => {
                last + u32::from(self.unit_len(last, chunk) > 0)
            }
            _ => 0,
        }
    }

    /// Returns the length of `chunk` in bytes.
    pub fn chunk_len(&self, chunk: usize) -> u64 {
        match self.stripes().checked_sub(1) {
            Some(last) if chunk < self.code.width() => {
                u64::from(last) * u64::from(self.unit) + self.unit_len(last, chunk) as u64
            }
            _ => 0,
        }
    }

    /// Returns the total size of all chunks in bytes, including parity.
    pub fn stored(&self) -> u64 {
        self.size + self.code.parity() as u64 * self.chunk_len(self.code.data())
    }

    /// Returns the stripes that contain the byte range `range`, or an empty range if it covers no
    /// byte of the object.
    pub fn stripes_of(&self, range: Range<u64>) -> Range<u32> {
        let end = range.end.min(self.size);
        if range.start >= end {
            return 0..0;
        }
        (range.start / self.stripe() as u64) as u32..self.stripes_to(end)
    }

    /// Returns the number of stripes that the object's first `bytes` bytes occupy.
    fn stripes_to(&self, bytes: u64) -> u32 {
        match self.stripe() as u64 {
            0 => 0,
            // Most values have one stripe, so avoid the slow division for them.
            stripe if bytes <= stripe => u32::from(bytes > 0),
            stripe => bytes.div_ceil(stripe) as u32,
        }
    }
}

/// Returns the unit size that spreads `bytes` over the data chunks of `code`, at most `unit`.
fn unit_size(bytes: u64, code: Code, unit: usize) -> usize {
    let even = bytes.div_ceil(code.data() as u64);
    even.next_multiple_of(UNIT_ALIGN as u64).min(unit as u64) as usize
}
