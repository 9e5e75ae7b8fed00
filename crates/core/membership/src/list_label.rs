//! The list of extents in a [label](crate::label) of format 6.
//!
//! ```text
//! list     number of prefixes | prefix ... | entry ...
//! prefix   length | bytes
//! entry    epoch | counter | length | skip
//! ```
//!
//! Numbers are LEB128. An entry's epoch, counter and length are zigzag-encoded differences from the
//! previous entry's, so a part of an upload takes about 7 bytes.

use std::iter;

use infinicache_wire::Version;

/// A range of an extent, as one piece of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListEntry {
    /// The ID of the extent.
    pub extent: Version,
    /// The offset of the range in the extent.
    pub skip: u64,
    /// The length of the range in bytes.
    pub length: u64,
}

/// An encoded list of extents, which are the bytes of a value in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListLabel(Box<[u8]>);

impl ListLabel {
    /// Encodes a list. The keys that start with one of `consumed` end when its value begins.
    pub fn new(consumed: &[&[u8]], entries: impl IntoIterator<Item = ListEntry>) -> Self {
        let mut encoded = Vec::new();
        put_number(&mut encoded, consumed.len() as u64);
        for prefix in consumed {
            put_number(&mut encoded, prefix.len() as u64);
            encoded.extend_from_slice(prefix);
        }
        let mut last = ListEntry::default();
        for entry in entries {
            put_change(&mut encoded, last.extent.epoch, entry.extent.epoch);
            put_change(&mut encoded, last.extent.counter, entry.extent.counter);
            put_change(&mut encoded, last.length, entry.length);
            put_number(&mut encoded, entry.skip);
            last = entry;
        }
        Self(encoded.into())
    }

    /// Parses the result of [`Self::as_bytes`]. Returns `None` if it is malformed, or describes an
    /// empty value, an empty entry or a size that overflows.
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        let mut rest = encoded;
        take_prefixes(&mut rest)?;
        let (mut last, mut size) = (ListEntry::default(), 0_u64);
        while !rest.is_empty() {
            last = take_entry(&mut rest, last).filter(|it| it.length > 0)?;
            last.skip.checked_add(last.length)?;
            size = size.checked_add(last.length)?;
        }
        (size > 0).then(|| Self(encoded.into()))
    }

    /// Returns the encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the prefixes of the keys that ended when the value began: those of its upload.
    pub fn consumed(&self) -> Vec<&[u8]> {
        take_prefixes(&mut &self.0[..]).unwrap_or_default()
    }

    /// Returns the entries in order.
    pub fn entries(&self) -> impl Iterator<Item = ListEntry> {
        let (mut rest, mut last) = (&self.0[..], ListEntry::default());
        take_prefixes(&mut rest);
        iter::from_fn(move || {
            last = take_entry(&mut rest, last)?;
            Some(last)
        })
    }
}

fn put_number(encoded: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        encoded.push(number as u8 | 0x80);
        number >>= 7;
    }
    encoded.push(number as u8);
}

fn put_change(encoded: &mut Vec<u8>, from: u64, to: u64) {
    let change = to.wrapping_sub(from).cast_signed();
    put_number(encoded, ((change << 1) ^ (change >> 63)).cast_unsigned());
}

fn take_number(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn take_change(rest: &mut &[u8], from: u64) -> Option<u64> {
    let number = take_number(rest)?;
    Some(from.wrapping_add((number >> 1) ^ (number & 1).wrapping_neg()))
}

fn take_prefixes<'a>(rest: &mut &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let count = take_number(rest)?;
    let prefix = |_| {
        let length = usize::try_from(take_number(rest)?).ok()?;
        rest.split_off(..length)
    };
    (0..count).map(prefix).collect()
}

fn take_entry(rest: &mut &[u8], last: ListEntry) -> Option<ListEntry> {
    Some(ListEntry {
        extent: Version {
            epoch: take_change(rest, last.extent.epoch)?,
            counter: take_change(rest, last.extent.counter)?,
        },
        length: take_change(rest, last.length)?,
        skip: take_number(rest)?,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(epoch: u64, counter: u64, skip: u64, length: u64) -> ListEntry {
        let extent = Version { epoch, counter };
        ListEntry {
            extent,
            skip,
            length,
        }
    }

    proptest! {
        #[test]
        fn lists_round_trip(
            consumed in prop::collection::vec(any::<Vec<u8>>(), 0..3),
            entries in prop::collection::vec((any::<[u64; 2]>(), 0..1u64 << 40, 1..1u64 << 40), 1..20),
        ) {
            let consumed = Vec::from_iter(consumed.iter().map(Vec::as_slice));
            let entries = entries.into_iter().map(|([epoch, counter], skip, length)| entry(epoch, counter, skip, length));
            let entries = Vec::from_iter(entries);
            let list = ListLabel::decode(ListLabel::new(&consumed, entries.clone()).as_bytes()).unwrap();
            prop_assert_eq!(list.consumed(), consumed);
            prop_assert_eq!(Vec::from_iter(list.entries()), entries);
        }

        #[test]
        fn any_accepted_list_has_bytes(encoded in prop::collection::vec(prop_oneof![0..4u8, any::<u8>()], 0..24)) {
            if let Some(list) = ListLabel::decode(&encoded) {
                prop_assert!(list.entries().map(|it| it.length).sum::<u64>() > 0);
            }
        }
    }

    #[test]
    fn encoding_matches_documented_layout() {
        let list = ListLabel::new(&[b"u"], [entry(1, 200, 0, 5), entry(1, 199, 3, 5)]);
        assert_eq!(list.as_bytes(), [1, 1, b'u', 2, 0x90, 3, 10, 0, 0, 1, 0, 3]);
    }

    #[test]
    fn largest_upload_fits_in_a_label() {
        // Parts of alternating sizes, which were sent a day apart and out of order.
        let part = |it: u64| entry(it % 2, it % 2 * 86_400_000_000, 0, (5 << 30) >> (it % 2));
        let list = ListLabel::new(&[&[0; 1100], &[0; 110]], (0..10_000).map(part));
        assert!(list.as_bytes().len() < infinicache_wire::inventory::MAX_LABEL - (8 << 10));
    }
}
