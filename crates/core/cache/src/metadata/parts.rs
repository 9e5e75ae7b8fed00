//! Values that are being written in pieces.
//!
//! Such a value is a chain of internal objects called parts: a copy of the original value, followed
//! by each piece that overwrote or extended it. The key's own object is an empty head that refers
//! to the last part. Every piece commits a new head, so versions, expiry, deletion and recovery
//! work as for any other value.
//!
//! ```text
//! head ──▶ piece 3 ──▶ piece 2 ──▶ piece 1 ──▶ base
//! ```
//!
//! The heads of a value share one [`Chain`]. Its parts are deleted once no head refers to it,
//! including replaced heads that are still being read.

use std::{
    collections::BTreeMap,
    fmt,
    ops::Range,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::keys::internal_key::{InternalKey, PartId};

/// The minimum cost of a piece in bytes, because each one is an object with a label.
pub(crate) const MIN_PIECE_COST: u64 = 1 << 10;

/// A part of a value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    pub(crate) id: PartId,
    pub(crate) length: u64,
}

/// The parts that were written for one key, oldest first. The last may have failed.
pub(crate) struct Chain {
    key: Bytes,
    parts: Mutex<Vec<Part>>,
}

/// One version of a value: the first parts of a chain.
#[derive(Clone, Debug)]
pub(crate) struct Parts {
    chain: Arc<Chain>,
    count: usize,
    /// The ids of the first and the last part.
    first: u64,
    last: u64,
    size: u64,
    base_size: u64,
    /// The total cost of the pieces in bytes, including the zero-filled gaps between them.
    cost: u64,
}

/// A range of a value whose bytes are all in one part, or all zeros.
#[derive(Clone, Debug)]
pub(crate) struct Extent {
    pub(crate) range: Range<u64>,
    pub(crate) part: Option<PartId>,
}

/// All chains whose parts have not been deleted.
#[derive(Debug, Default)]
pub(crate) struct Chains(Mutex<Vec<Arc<Chain>>>);

impl Chains {
    /// Starts a chain for a stored key.
    pub(crate) fn begin(&self, key: &[u8], base: Part) -> Parts {
        let chain = Arc::new(Chain {
            key: Bytes::copy_from_slice(key),
            parts: Mutex::new(vec![base]),
        });
        lock(&self.0).push(chain.clone());
        Parts {
            chain,
            count: 1,
            first: base.id.id,
            last: base.id.id,
            size: base.length,
            base_size: base.length,
            cost: 0,
        }
    }

    /// Returns the chains without keeping them in use.
    pub(crate) fn all(&self) -> Vec<Weak<Chain>> {
        lock(&self.0).iter().map(Arc::downgrade).collect()
    }

    /// Removes and returns the unreferenced chains for which `can_remove` returns `true`.
    pub(crate) fn take_unused(&self, can_remove: impl Fn(&Chain) -> bool) -> Vec<Arc<Chain>> {
        let is_unused = |chain: &mut Arc<Chain>| Arc::strong_count(chain) == 1 && can_remove(chain);
        lock(&self.0).extract_if(.., is_unused).collect()
    }
}

impl Chain {
    /// Returns the stored key of the value.
    pub(crate) fn key(&self) -> &Bytes {
        &self.key
    }

    /// Returns the stored key of a part.
    pub(crate) fn key_of(&self, part: PartId) -> Bytes {
        InternalKey::Part(self.key.clone(), part).encode()
    }

    /// Returns the stored keys of all parts.
    pub(crate) fn part_keys(&self) -> impl Iterator<Item = Bytes> {
        let parts = lock(&self.parts).clone();
        parts.into_iter().map(|part| self.key_of(part.id))
    }
}

impl Parts {
    /// Returns the length of the value.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Returns the id of the last part.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Returns whether a part of the same key belongs to this version. Ids increase over time.
    pub(crate) fn has(&self, part: PartId) -> bool {
        (self.first..=self.last).contains(&part.id)
    }

    pub(crate) fn chain(&self) -> &Arc<Chain> {
        &self.chain
    }

    /// Returns the stored keys of this version's parts.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Bytes> {
        self.chain.part_keys().take(self.count)
    }

    /// Returns whether the next piece may be added to this chain instead of starting another.
    ///
    /// Merging whenever the pieces outweigh the base rewrites each byte at most twice on average,
    /// as when a vector doubles. A chain that ends with a failed piece is never continued.
    pub(crate) fn may_grow(&self) -> bool {
        self.cost < self.base_size && lock(&self.chain.parts).len() == self.count
    }

    /// Appends a piece to the chain, and returns the version of the value that includes it.
    pub(crate) fn push(&self, piece: Part) -> Self {
        lock(&self.chain.parts).push(piece);
        let gap = piece.id.offset.saturating_sub(self.size);
        Self {
            count: self.count + 1,
            last: piece.id.id,
            size: self.size.max(piece.id.offset + piece.length),
            cost: self.cost + gap + piece.length.max(MIN_PIECE_COST),
            ..self.clone()
        }
    }

    /// Returns the extents that make up `range`, in order. The newest part that covers a byte wins.
    pub(crate) fn extents(&self, range: Range<u64>) -> Vec<Extent> {
        let mut extents = Vec::new();
        // The ranges that no newer part covers, as a map from start to end.
        let mut holes =
            BTreeMap::from_iter((!range.is_empty()).then_some((range.start, range.end)));
        for part in lock(&self.chain.parts)[..self.count].iter().rev() {
            let (start, end) = (part.id.offset, part.id.offset + part.length);
            while let Some((&from, &to)) = holes.range(..end).next_back().filter(|it| *it.1 > start)
            {
                holes.remove(&from);
                holes.extend(
                    [(from, start), (end, to)]
                        .into_iter()
                        .filter(|(from, to)| from < to),
                );
                extents.push(Extent {
                    range: from.max(start)..to.min(end),
                    part: Some(part.id),
                });
            }
            if holes.is_empty() {
                break;
            }
        }
        let zeros = |(from, to)| Extent {
            range: from..to,
            part: None,
        };
        extents.extend(holes.into_iter().map(zeros));
        extents.sort_unstable_by_key(|extent| extent.range.start);
        extents
    }
}

/// Omits the key, which may be a secret.
impl fmt::Debug for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chain({} parts)", lock(&self.parts).len())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn part(id: u64, offset: u64, length: u64) -> Part {
        let id = PartId {
            id,
            previous: id - 1,
            offset,
        };
        Part { id, length }
    }

    proptest! {
        #[test]
        fn extents_use_the_newest_part_for_each_byte(
            base in 1..40u64,
            pieces in prop::collection::vec((0..60u64, 1..20u64), 0..12),
            (from, length) in (0..80usize, 0..80usize),
        ) {
            let mut parts = Chains::default().begin(b"key", part(1, 0, base));
            // For each byte, the id of the part that has it, or 0.
            let mut model = vec![1; base as usize];
            let mut versions = vec![(parts.clone(), model.clone())];
            for (id, (offset, length)) in (2..).zip(pieces) {
                parts = parts.push(part(id, offset, length));
                let end = (offset + length) as usize;
                model.resize(model.len().max(end), 0);
                model[offset as usize..end].fill(id);
                versions.push((parts.clone(), model.clone()));
            }
            for (parts, model) in versions {
                prop_assert_eq!(parts.size(), model.len() as u64);
                let (from, to) = (from.min(model.len()), (from + length).min(model.len()));
                let mut found = Vec::new();
                for Extent { range, part } in parts.extents(from as u64..to as u64) {
                    prop_assert!(!range.is_empty() && range.start == (from + found.len()) as u64);
                    found.extend(range.map(|_| part.map_or(0, |it| it.id)));
                }
                prop_assert_eq!(&found, &model[from..to]);
            }
        }
    }

    #[test]
    fn failed_piece_ends_chain_and_unused_chain_is_taken() {
        let chains = Chains::default();
        let first = chains.begin(b"key", part(1, 0, 1 << 20));
        assert!(first.may_grow());
        drop(first.push(part(2, 1 << 20, 10)));
        assert!(!first.may_grow());
        assert!(chains.take_unused(|_| true).is_empty());
        drop(first);
        assert_eq!(chains.take_unused(|_| true)[0].part_keys().count(), 2);
    }
}
