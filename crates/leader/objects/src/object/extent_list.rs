//! Values whose bytes are in a list of [extents](super::extents).
//!
//! The key's own object is an empty *head*, so versions, expiry, deletion and recovery work as for
//! any value. A list comes about in one of two ways:
//!
//! - It is *composed* at once, for a multipart upload, one of its parts, or a copy. The head's label
//!   has the entries.
//! - It *grows* by pieces that overwrite or extend a base. Each piece commits a new head, whose label
//!   names only that piece. A piece's key names the one before, so the cost of a piece is constant.
//!
//! ```text
//! composed   head ──▶ [extent, extent, extent]
//! growing    head ──▶ piece 2 ──▶ piece 1 ──▶ base
//! ```

use super::Form;
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use infinicache_membership::{
    label,
    list_label::{ListEntry, ListLabel},
};

use super::{ExtentList, Extents, Object, SharedList, Slice};
use crate::metadata::uploads::UnfinishedUpload;

/// The minimum cost of a piece in bytes, because each one is an object with a label.
pub(crate) const MIN_PIECE_COST: u64 = 1 << 10;

impl ExtentList {
    /// Returns the concatenation of `slices` as a value of the stored `key`. See [`ListLabel::new`]
    /// for `consumed`. Returns `None` if there are no bytes, or a slice is of a growing list.
    pub(crate) fn compose(
        extents: &Arc<Extents>,
        key: &[u8],
        mut slices: Vec<Slice>,
        consumed: &[&[u8]],
        upload: Option<Arc<UnfinishedUpload>>,
    ) -> Option<Self> {
        slices.retain(|it| it.len() > 0);
        let (mut entries, mut size) = (Vec::with_capacity(slices.len()), 0_u64);
        for slice in &mut slices {
            let length = slice.len();
            slice.range = size..size.checked_add(length)?;
            size = slice.range.end;
            entries.push(ListEntry {
                extent: slice.extent.id()?,
                skip: slice.skip,
                length,
            });
        }
        if upload.is_none() {
            for slice in &slices {
                slice.extent.record_value_size(size);
            }
        }
        (size > 0).then(|| Self {
            count: slices.len(),
            size,
            form: Form::Composed(Arc::new(ListLabel::new(consumed, entries))),
            shared: SharedList::new(extents, key, slices, upload),
        })
    }

    /// Starts a growing list for the stored `key`. The piece `id` is its base.
    pub(crate) fn with_base(extents: &Arc<Extents>, key: &[u8], id: u64, base: Slice) -> Self {
        let size = base.len();
        let shared = SharedList::new(extents, key, vec![base], None);
        extents.add_growing(&shared);
        Self {
            shared,
            count: 1,
            size,
            form: Form::Growing {
                last: id,
                allowance: size,
            },
        }
    }

    /// Returns the length of the value.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns whether the list was composed. Its slices then cover the value without overlapping.
    pub fn is_composed(&self) -> bool {
        matches!(self.form, Form::Composed(_))
    }

    /// Returns the upload of which the value is a part.
    pub(crate) fn upload(&self) -> Option<&Arc<UnfinishedUpload>> {
        self.shared.upload.as_ref()
    }

    /// Returns the kind in the labels of its head.
    pub(crate) fn label_kind(&self) -> label::Kind {
        match &self.form {
            Form::Composed(label) => label::Kind::Listed(label.clone()),
            Form::Growing { last, .. } => label::Kind::Head(*last),
        }
    }

    /// Returns the number of bytes that the list adds to the labels of its head, at most.
    pub(crate) fn label_length(&self) -> usize {
        match &self.form {
            Form::Composed(list) => label::list_length(list),
            Form::Growing { .. } => 0,
        }
    }

    /// Records the head whose use counts for the extents.
    pub(crate) fn set_head(&self, head: Weak<Object>) {
        *self.shared.head.lock() = Some(head);
    }

    /// Returns the ID of the last piece, if another may follow it instead of starting a new list.
    ///
    /// Merging whenever the pieces outweigh the base rewrites each byte at most twice on average,
    /// as when a vector doubles. A list that ends with a failed piece is never continued.
    pub(crate) fn last_piece(&self) -> Option<u64> {
        match self.form {
            Form::Growing {
                last,
                allowance: 1..,
            } if self.shared.slices.lock().len() == self.count => Some(last),
            _ => None,
        }
    }

    /// Adds the piece `id` to a growing list, and returns the version of the value that includes it.
    pub(crate) fn push(&self, id: u64, piece: Slice) -> Self {
        let Form::Growing { allowance, .. } = self.form else {
            unreachable!("a composed list has no last piece");
        };
        let cost = piece.range.start.saturating_sub(self.size) + piece.len().max(MIN_PIECE_COST);
        let size = self.size.max(piece.range.end);
        piece.extent.add_list(&self.shared);
        self.shared.slices.lock().push(piece);
        Self {
            shared: self.shared.clone(),
            count: self.count + 1,
            size,
            form: Form::Growing {
                last: id,
                allowance: allowance.saturating_sub(cost),
            },
        }
    }

    /// Returns the stored keys of the extents from which the list takes fewer than `limit` bytes.
    pub(crate) fn keys_of_short_slices(&self, limit: u64) -> Vec<Bytes> {
        let all = self.shared.slices.lock();
        let short = all[..self.count].iter().filter(|slice| slice.len() < limit);
        short.map(|slice| slice.extent.key().clone()).collect()
    }

    /// Returns the first `limit` slices within `range`, in order. The newest piece that covers a
    /// byte wins, and bytes that no slice covers are zeros.
    pub fn slices(&self, range: Range<u64>, limit: usize) -> Vec<Slice> {
        let all = self.shared.slices.lock();
        let all = &all[..self.count];
        if range.is_empty() {
            return Vec::new();
        } else if self.is_composed() {
            let rest = &all[all.partition_point(|it| it.range.end <= range.start)..];
            let within = rest.iter().take_while(|it| it.range.start < range.end);
            return within.take(limit).map(|it| it.clip(&range)).collect();
        }
        let mut slices = Vec::new();
        // The ranges that no newer piece covers, as a map from start to end.
        let mut holes = BTreeMap::from([(range.start, range.end)]);
        for piece in all.iter().rev() {
            let Range { start, end } = piece.range;
            while let Some((&from, &to)) = holes.range(..end).next_back().filter(|it| *it.1 > start)
            {
                holes.remove(&from);
                let rest = [(from, start), (end, to)].into_iter();
                holes.extend(rest.filter(|(from, to)| from < to));
                slices.push(piece.clip(&(from..to)));
            }
            if holes.is_empty() {
                break;
            }
        }
        slices.sort_unstable_by_key(|it| it.range.start);
        slices.truncate(limit);
        slices
    }
}

#[cfg(test)]
mod tests {
    use infinicache_wire::Version;
    use proptest::prelude::*;

    use super::*;

    /// Returns all of a new extent whose key is `[id]`.
    fn slice(extents: &Arc<Extents>, id: u8, offset: u64, length: u64) -> Slice {
        Slice {
            range: offset..offset + length,
            extent: extents.add(vec![id].into(), Some(Version::default())),
            skip: 0,
        }
    }

    /// Returns the extent and the offset in it for each byte of `range`.
    fn sources(list: &ExtentList, range: Range<usize>) -> Vec<Option<(u8, u64)>> {
        let mut found = vec![None; range.len()];
        let slices = list.slices(range.start as u64..range.end as u64, usize::MAX);
        assert!(slices.is_sorted_by(|a, b| a.range.end <= b.range.start));
        for slice in slices {
            for (offset, skip) in slice.range.zip(slice.skip..) {
                found[offset as usize - range.start] = Some((slice.extent.key()[0], skip));
            }
        }
        found
    }

    proptest! {
        #[test]
        fn newest_piece_wins_for_each_byte(
            base in 1..40u64,
            pieces in prop::collection::vec((0..60u64, 1..20u64), 0..12),
            (from, length) in (0..80usize, 0..80usize),
        ) {
            let extents = Arc::default();
            let mut list = ExtentList::with_base(&extents, b"key", 1, slice(&extents, 1, 0, base));
            let mut model = Vec::from_iter((0..base).map(|it| Some((1, it))));
            let mut versions = vec![(list.clone(), model.clone())];
            for (id, (offset, length)) in (2..).zip(pieces) {
                list = list.push(id.into(), slice(&extents, id, offset, length));
                model.resize(model.len().max((offset + length) as usize), None);
                (0..length).for_each(|it| model[(offset + it) as usize] = Some((id, it)));
                versions.push((list.clone(), model.clone()));
            }
            for (list, model) in versions {
                prop_assert_eq!(list.size(), model.len() as u64);
                let range = from.min(model.len())..(from + length).min(model.len());
                prop_assert_eq!(&sources(&list, range.clone()), &model[range]);
            }
        }

        #[test]
        fn range_of_a_composed_list_can_be_composed_again(
            lengths in prop::collection::vec(0..9u64, 1..12),
            (from, length) in (0..60usize, 0..60usize),
        ) {
            let extents = Arc::default();
            let compose = |slices| ExtentList::compose(&extents, b"key", slices, &[], None);
            let parts = (0..).zip(&lengths);
            let model = Vec::from_iter(parts.clone().flat_map(|(id, &length)| (0..length).map(move |it| Some((id, it)))));
            let list = compose(parts.map(|(id, &length)| slice(&extents, id, 0, length)).collect());
            let range = from.min(model.len())..(from + length).min(model.len());
            let copy = list.and_then(|it| compose(it.slices(range.start as u64..range.end as u64, usize::MAX)));
            let found = copy.map(|it| sources(&it, 0..it.size() as usize));
            prop_assert_eq!(&found.unwrap_or_default(), &model[range]);
        }
    }

    #[test]
    fn failed_piece_ends_its_list() {
        let extents = Arc::default();
        let first = ExtentList::with_base(&extents, b"key", 1, slice(&extents, 1, 0, 1 << 20));
        assert_eq!(first.last_piece(), Some(1));
        drop(first.push(2, slice(&extents, 2, 1 << 20, 10)));
        assert_eq!(first.last_piece(), None);
        assert!(extents.take_unused(|_| false).is_empty());
        drop(first);
        assert_eq!(extents.take_unused(|_| false).len(), 2);
    }

    #[test]
    fn shared_extent_is_unused_once_no_list_can_be_recovered() {
        let extents = Arc::default();
        let compose = |key, slices| ExtentList::compose(&extents, key, slices, &[], None).unwrap();
        let parts = vec![slice(&extents, 1, 0, 5), slice(&extents, 2, 0, 5)];
        let source = compose(b"source", parts);
        let copy = compose(b"copy", source.slices(6..9, usize::MAX));
        drop(source);
        assert_eq!(extents.take_unused(|_| false), [&[1][..]]);
        drop(copy);
        assert!(extents.take_unused(|key| key == b"copy").is_empty());
        assert_eq!(extents.take_unused(|_| false), [&[2][..]]);
    }
}
