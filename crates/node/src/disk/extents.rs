//! A best-fit allocator for file space. Splits an allocation if no single free extent fits.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::block::ALIGNMENT;

/// Extent sizes are multiples of this.
const GRAIN: u64 = ALIGNMENT as u64;

/// The parts of a file that no unit has.
#[derive(Debug)]
pub(super) struct Extents {
    /// Freed extents that still take space on the file system.
    reusable: FreeExtents,
    holes: FreeExtents,
    /// The size that the file may reach.
    end: u64,
}

/// The extents for one unit.
pub(super) struct Allocation {
    pub(super) extents: Box<[Range<u64>]>,
    /// True if writing them takes more of the file system.
    pub(super) is_hole: bool,
}

impl Extents {
    pub(super) fn new(capacity: u64) -> Self {
        let end = capacity / GRAIN * GRAIN;
        let mut holes = FreeExtents::default();
        holes.release(0..end);
        Self {
            reusable: FreeExtents::default(),
            holes,
            end,
        }
    }

    /// Allocates extents for `bytes` bytes.
    ///
    /// The store enforces the capacity, but does not round small units up. Only they can make the file take more space.
    pub(super) fn allocate(&mut self, bytes: u64) -> Allocation {
        let bytes = bytes.next_multiple_of(GRAIN);
        let is_hole = bytes > self.reusable.bytes;
        if is_hole && bytes > self.holes.bytes {
            let end = self.end + bytes - self.holes.bytes;
            self.holes.release(self.end..end);
            self.end = end;
        }
        let free = if is_hole {
            &mut self.holes
        } else {
            &mut self.reusable
        };
        Allocation {
            extents: free.allocate(bytes),
            is_hole,
        }
    }

    /// Frees an extent that may take space on the file system.
    pub(super) fn release(&mut self, extent: Range<u64>) {
        self.reusable.release(extent);
    }

    /// Frees an extent that takes no space.
    pub(super) fn add_hole(&mut self, extent: Range<u64>) {
        self.holes.release(extent);
    }

    pub(super) fn reusable_bytes(&self) -> u64 {
        self.reusable.bytes
    }

    /// Allocates up to `max_bytes` of the longest extent that takes space.
    pub(super) fn take_reusable(&mut self, max_bytes: u64) -> Option<Range<u64>> {
        let &(length, start) = self.reusable.by_length.last()?;
        Some(self.reusable.take(start..start + length, max_bytes))
    }
}

/// A set of free extents. Adjacent extents are always merged.
#[derive(Debug, Default)]
struct FreeExtents {
    /// Maps each extent's start to its end.
    by_start: BTreeMap<u64, u64>,
    /// Each extent's length and start.
    by_length: BTreeSet<(u64, u64)>,
    bytes: u64,
}

impl FreeExtents {
    /// Allocates extents for `bytes` bytes, which must be free.
    fn allocate(&mut self, bytes: u64) -> Box<[Range<u64>]> {
        let mut left = bytes;
        let mut taken = Vec::with_capacity(1);
        while left > 0 {
            let best = self.by_length.range((left, 0)..).next();
            let best = best.or(self.by_length.last());
            let &(length, start) = best.expect("enough bytes are free");
            let extent = self.take(start..start + length, left);
            left -= extent.end - extent.start;
            taken.push(extent);
        }
        taken.into()
    }

    /// Allocates up to `max_bytes` at the start of the free `extent`.
    fn take(&mut self, extent: Range<u64>, max_bytes: u64) -> Range<u64> {
        let end = extent.end.min(extent.start + max_bytes);
        self.remove(extent.clone());
        self.insert(end..extent.end);
        extent.start..end
    }

    fn release(&mut self, mut extent: Range<u64>) {
        if let Some((&start, &end)) = self.by_start.range(..extent.start).next_back()
            && end == extent.start
        {
            self.remove(start..end);
            extent.start = start;
        }
        if let Some(&end) = self.by_start.get(&extent.end) {
            self.remove(extent.end..end);
            extent.end = end;
        }
        self.insert(extent);
    }

    fn insert(&mut self, Range { start, end }: Range<u64>) {
        if start < end {
            self.by_start.insert(start, end);
            self.by_length.insert((end - start, start));
            self.bytes += end - start;
        }
    }

    fn remove(&mut self, Range { start, end }: Range<u64>) {
        self.by_start.remove(&start);
        self.by_length.remove(&(end - start, start));
        self.bytes -= end - start;
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn extents_never_overlap_and_merge_on_release(
            steps in vec((0..128_000u64, 0..24usize, any::<bool>()), 0..200),
        ) {
            let (mut free, mut held) = (Extents::new(100 * GRAIN), Vec::<Range<u64>>::new());
            let sum = |all: &[Range<u64>]| all.iter().map(|it| it.end - it.start).sum::<u64>();
            let mut peak = 0;
            for (bytes, released, discards) in steps {
                let taken = free.allocate(bytes).extents;
                prop_assert_eq!(sum(&taken), bytes.next_multiple_of(GRAIN));
                held.extend(taken);
                peak = peak.max(sum(&held));
                // The file takes at most one unit more than it has ever held.
                prop_assert!(sum(&held) + free.reusable_bytes() < peak + 128_000 + GRAIN);
                held.sort_by_key(|it| it.start);
                prop_assert!(held.is_sorted_by(|one, next| one.end <= next.start));
                if released < held.len() {
                    free.release(held.remove(released));
                }
                if discards && let Some(extent) = free.take_reusable(4 * GRAIN) {
                    free.add_hole(extent);
                }
            }
            held.into_iter().for_each(|it| free.release(it));
            while let Some(extent) = free.take_reusable(4 * GRAIN) {
                free.add_hole(extent);
            }
            prop_assert_eq!(free.holes.by_start, [(0, free.end)].into());
        }
    }
}
