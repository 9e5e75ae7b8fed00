//! Listing keys in byte order, one page at a time: the request and the reply of `IC.KEYS`.
//!
//! Keys need not be text, so the reply is binary.
//!
//! ```text
//! page       item ...
//! item       kind u8 | key length u32 | key | by kind:
//! 1 entry    size u64 | version: epoch u64, counter u64 | attributes length u16 | attributes
//! 2 prefix   no further fields
//! 3 next     no further fields
//! ```
//!
//! For a prefix with an origin that has a listing, the keys are the origin's, unless the command has `CACHED`.

use bytes::{Buf, BufMut, Bytes};

use crate::{attributes::Attributes, id::Version};

/// The maximum number of entries and common prefixes in a page.
pub const MAX_LIMIT: usize = 1_000;

const ENTRY: u8 = 1;
const PREFIX: u8 = 2;
const NEXT: u8 = 3;

/// A request for one page of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRequest {
    /// The start of the keys.
    pub prefix: Bytes,
    /// If set, only greater keys and common prefixes are returned.
    pub after: Option<Bytes>,
    /// If set, a key that contains it after `prefix` is replaced by its *common prefix*, which ends
    /// with the first such occurrence. An empty delimiter is ignored.
    pub delimiter: Option<Bytes>,
    /// The maximum number of entries and common prefixes. Values above [`MAX_LIMIT`] count as that.
    /// With 0, the page is empty and has no next page.
    pub limit: usize,
    /// True for all attributes of each entry, instead of their [summary](Attributes::summary).
    pub all_attributes: bool,
}

impl Default for ListRequest {
    fn default() -> Self {
        Self {
            prefix: Bytes::new(),
            after: None,
            delimiter: None,
            limit: MAX_LIMIT,
            all_attributes: false,
        }
    }
}

impl ListRequest {
    /// Returns the common prefix that replaces `key`, which must start with the prefix.
    pub fn common_prefix<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let delimiter = self.delimiter.as_deref().filter(|it| !it.is_empty())?;
        let mut windows = key.get(self.prefix.len()..)?.windows(delimiter.len());
        let at = windows.position(|it| it[0] == delimiter[0] && it == delimiter)?;
        Some(&key[..self.prefix.len() + at + delimiter.len()])
    }
}

/// A key and the metadata of its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListEntry {
    /// The whole key.
    pub key: Bytes,
    /// The value's size in bytes.
    pub size: u64,
    /// The value's version.
    pub version: Version,
    /// The value's attributes. See [`ListRequest::all_attributes`].
    pub attributes: Option<Attributes>,
}

/// One page of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListPage {
    /// The keys, in byte order.
    pub entries: Vec<ListEntry>,
    /// The common prefixes, in byte order.
    pub prefixes: Vec<Bytes>,
    /// The [`ListRequest::after`] of the next page, or `None` at the end.
    pub next: Option<Bytes>,
}

impl ListPage {
    /// Returns the encoding.
    pub fn encode(&self) -> Bytes {
        fn put_item(bytes: &mut Vec<u8>, kind: u8, key: &[u8]) {
            bytes.put_u8(kind);
            bytes.put_u32_le(key.len() as u32);
            bytes.put_slice(key);
        }
        let mut bytes = Vec::new();
        for entry in &self.entries {
            put_item(&mut bytes, ENTRY, &entry.key);
            for number in [entry.size, entry.version.epoch, entry.version.counter] {
                bytes.put_u64_le(number);
            }
            let attributes = entry.attributes.as_ref();
            let attributes = attributes.map_or(&[][..], Attributes::as_bytes);
            bytes.put_u16_le(attributes.len() as u16);
            bytes.put_slice(attributes);
        }
        for prefix in &self.prefixes {
            put_item(&mut bytes, PREFIX, prefix);
        }
        if let Some(next) = &self.next {
            put_item(&mut bytes, NEXT, next);
        }
        bytes.into()
    }

    /// Parses the result of [`Self::encode`]. Returns `None` if it is malformed.
    pub fn decode(mut bytes: Bytes) -> Option<Self> {
        fn take(bytes: &mut Bytes, length: usize) -> Option<Bytes> {
            (length <= bytes.len()).then(|| bytes.split_to(length))
        }
        let mut page = Self::default();
        while let Ok(kind) = bytes.try_get_u8() {
            let length = bytes.try_get_u32_le().ok()?;
            let key = take(&mut bytes, length as usize)?;
            match kind {
                ENTRY => {
                    let mut number = || bytes.try_get_u64_le().ok();
                    let (size, epoch, counter) = (number()?, number()?, number()?);
                    let attributes = match bytes.try_get_u16_le().ok()? {
                        0 => None,
                        length => Some(Attributes::decode(&take(&mut bytes, length.into())?).ok()?),
                    };
                    page.entries.push(ListEntry {
                        key,
                        size,
                        version: Version { epoch, counter },
                        attributes,
                    });
                }
                PREFIX => page.prefixes.push(key),
                NEXT => page.next = Some(key),
                _ => return None,
            }
        }
        Some(page)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, option, prelude::*, sample};

    use super::*;
    use crate::attributes::tests::attributes;

    fn pages() -> impl Strategy<Value = ListPage> {
        let key = || vec(any::<u8>(), 0..9).prop_map(Bytes::from);
        let entry = (key(), any::<[u64; 3]>(), option::of(attributes()));
        let entry = entry.prop_map(|(key, [size, epoch, counter], attributes)| ListEntry {
            key,
            size,
            version: Version { epoch, counter },
            attributes,
        });
        let parts = (vec(entry, 1..4), vec(key(), 0..3), option::of(key()));
        parts.prop_map(|(entries, prefixes, next)| ListPage {
            entries,
            prefixes,
            next,
        })
    }

    proptest! {
        #[test]
        fn pages_round_trip_unless_truncated(page in pages(), at: sample::Index, byte: u8) {
            let bytes = page.encode();
            let at = at.index(bytes.len());
            prop_assert_ne!(ListPage::decode(bytes.slice(..at)), Some(page.clone()));
            let mut changed = bytes.to_vec();
            changed[at] = byte;
            if let Some(other) = ListPage::decode(changed.into()) {
                prop_assert_eq!(ListPage::decode(other.encode()), Some(other));
            }
            prop_assert_eq!(ListPage::decode(bytes), Some(page));
        }
    }
}
