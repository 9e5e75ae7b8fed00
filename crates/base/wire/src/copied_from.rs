//! The sources of a copy that is [written back](crate::write_back).
//!
//! They let the origin copy the bytes itself. The pool has those bytes too, so a leader that does not
//! know the attribute, or finds that a source has changed, uploads them.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{attributes::Attributes, id::Version};

/// The attribute of an unflushed object or a part that lists its [`CopiedRange`]s, in JSON.
pub const COPIED_FROM: &str = "copied-from";

/// Bytes of an object that equal those of another one in its bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedRange {
    /// The offsets in the copy.
    pub range: Range<u64>,
    /// The offset of the first byte in the source.
    pub skip: u64,
    /// The source, as `BUCKET/KEY`.
    pub key: String,
    /// The source's version in the cache.
    pub version: Version,
    /// The source's ETag at the origin, or that of its write if it was not flushed yet.
    pub etag: String,
}

impl CopiedRange {
    /// Returns the ranges that `attributes` list. A malformed list counts as empty.
    pub fn decode(attributes: Option<&Attributes>) -> Vec<Self> {
        let text = attributes.and_then(|attributes| attributes.get(COPIED_FROM));
        text.and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }

    /// Returns the value of [`COPIED_FROM`].
    pub fn encode(ranges: &[Self]) -> String {
        serde_json::to_string(ranges).unwrap_or_default()
    }

    /// Returns the ranges of an object whose parts have these sizes and ranges. Neighbours are merged.
    pub fn concatenate(parts: impl IntoIterator<Item = (u64, Vec<Self>)>) -> Vec<Self> {
        let mut all = Vec::<Self>::new();
        let mut offset = 0;
        for (size, ranges) in parts {
            if let Some(mut next) = ranges.into_iter().find(|copied| copied.range == (0..size)) {
                next.range = offset..offset + size;
                match all.last_mut() {
                    Some(last) if last.is_continued_by(&next) => last.range.end = next.range.end,
                    _ => all.push(next),
                }
            }
            offset += size;
        }
        all
    }

    /// Returns where the source has the bytes at `offsets` of the copy, if it has all of them.
    pub fn in_source(&self, offsets: &Range<u64>) -> Option<Range<u64>> {
        let shift = |offset: u64| offset.checked_sub(self.range.start)?.checked_add(self.skip);
        (offsets.end <= self.range.end).then_some(shift(offsets.start)?..shift(offsets.end)?)
    }

    fn is_continued_by(&self, next: &Self) -> bool {
        (&self.key, self.version, self.range.end) == (&next.key, next.version, next.range.start)
            && self
                .in_source(&self.range)
                .is_some_and(|source| source.end == next.skip)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    fn part(key: &str, skip: u64, size: u64) -> (u64, Vec<CopiedRange>) {
        let copied = CopiedRange {
            range: 0..size,
            skip,
            key: key.into(),
            version: Version::default(),
            etag: "\"1\"".into(),
        };
        (size, Vec::from_iter((!key.is_empty()).then_some(copied)))
    }

    #[test]
    fn consecutive_parts_become_one_range() {
        let parts = (0..10_000).map(|index| part("a", index << 27, 1 << 27));
        assert_eq!(
            CopiedRange::concatenate(parts),
            part("a", 0, 10_000 << 27).1
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn each_byte_keeps_its_source(parts in vec(("[a\"]?", 0..4u64, 1..3u64), 0..12)) {
            let ranges = CopiedRange::concatenate(parts.iter().map(|(key, skip, size)| part(key, *skip, *size)));
            let attributes = Attributes::new([(COPIED_FROM, CopiedRange::encode(&ranges))]).unwrap();
            let ranges = CopiedRange::decode(Some(&attributes));
            let bytes = parts.iter().flat_map(|(key, skip, size)| (*skip..skip + size).map(move |at| (key, at)));
            for (offset, (key, at)) in (0..).zip(bytes) {
                let found = ranges.iter().find_map(|copied| Some((&copied.key, copied.in_source(&(offset..offset + 1))?)));
                prop_assert_eq!(found, (!key.is_empty()).then_some((key, at..at + 1)));
            }
        }
    }
}
