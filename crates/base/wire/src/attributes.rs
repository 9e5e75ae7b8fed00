//! The attributes of a value: named texts that are stored with it, such as its content type.
//!
//! ```text
//! attributes   pair ...
//! pair         name length u8 | value length u16 | name | value
//! ```
//!
//! In JSON they are a list of `[name, value]` pairs.

use std::{fmt, iter, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::id::Version;

/// The name of the entity tag, whose value includes its quotes.
pub const ETAG: &str = "etag";

/// The name of the modification time in Unix seconds. Without it, the version's time applies.
pub const LAST_MODIFIED: &str = "last-modified";

/// Returns the ETag of one download of an object for which its origin gives neither an ETag nor a time.
pub fn download_etag(version: Version) -> String {
    format!("\"v{:x}.{:x}\"", version.epoch, version.counter)
}

/// An immutable list of names and values. Clones share their memory.
///
/// Names are HTTP header names in lower case. Values are any text. An empty list is equivalent to
/// no attributes.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Attributes(Arc<Encoded>);

/// A valid encoding. The indirection keeps [`Attributes`] as small as one pointer.
#[derive(Default, PartialEq, Eq)]
struct Encoded(Box<[u8]>);

/// An error from creating or decoding [`Attributes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AttributesError {
    /// A name is empty, longer than 255 bytes, or not an HTTP header name.
    #[error("an attribute name must be an HTTP header name of at most 255 bytes")]
    InvalidName,
    /// The encoding would exceed [`Attributes::MAX_BYTES`].
    #[error("the attributes exceed {} bytes", Attributes::MAX_BYTES)]
    TooLarge,
    /// The bytes are not an encoding of attributes.
    #[error("malformed attributes")]
    Malformed,
}

impl Attributes {
    /// The maximum length of the encoding, in which each pair takes 3 bytes besides its text.
    pub const MAX_BYTES: usize = 4 << 10;

    /// Creates attributes from `pairs`, in their order. Converts the names to lower case.
    ///
    /// # Errors
    ///
    /// Fails if a name is invalid or the pairs are too large.
    pub fn new(
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Result<Self, AttributesError> {
        let mut encoded = Vec::new();
        for (name, value) in pairs {
            let (name, value) = (name.as_ref().to_ascii_lowercase(), value.as_ref());
            if !is_name(&name) {
                return Err(AttributesError::InvalidName);
            } else if encoded.len() + 3 + name.len() + value.len() > Self::MAX_BYTES {
                return Err(AttributesError::TooLarge);
            }
            put_pair(&mut encoded, &name, value);
        }
        Ok(Self(Arc::new(Encoded(encoded.into()))))
    }

    /// Parses the result of [`Self::as_bytes`].
    ///
    /// # Errors
    ///
    /// Fails if the encoding is invalid or too large.
    pub fn decode(encoded: &[u8]) -> Result<Self, AttributesError> {
        if encoded.len() > Self::MAX_BYTES {
            return Err(AttributesError::TooLarge);
        }
        let mut rest = encoded;
        while !rest.is_empty() {
            let (name, _) = take_pair(&mut rest).ok_or(AttributesError::Malformed)?;
            if !is_name(name) {
                return Err(AttributesError::InvalidName);
            }
        }
        Ok(Self(Arc::new(Encoded(encoded.into()))))
    }

    /// Returns the encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0.0
    }

    /// Returns whether there are no pairs.
    pub fn is_empty(&self) -> bool {
        self.as_bytes().is_empty()
    }

    /// Returns `None` instead of an empty list.
    pub fn non_empty(self) -> Option<Self> {
        (!self.is_empty()).then_some(self)
    }

    /// Returns the first value of `name`, ignoring the name's case.
    pub fn get(&self, name: &str) -> Option<&str> {
        let mut rest = self.as_bytes();
        let mut pairs = iter::from_fn(|| take_bytes(&mut rest));
        let (_, value) = pairs.find(|it| it.0.eq_ignore_ascii_case(name.as_bytes()))?;
        str::from_utf8(value).ok()
    }

    /// Returns the names and values in their order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut rest = self.as_bytes();
        iter::from_fn(move || take_pair(&mut rest))
    }

    /// Returns only [`ETAG`] and [`LAST_MODIFIED`], or `None` if both are absent.
    pub fn summary(&self) -> Option<Self> {
        let mut encoded = Vec::new();
        for (name, value) in self.iter() {
            if matches!(name, ETAG | LAST_MODIFIED) {
                put_pair(&mut encoded, name, value);
            }
        }
        (!encoded.is_empty()).then(|| Self(Arc::new(Encoded(encoded.into()))))
    }
}

fn is_name(name: &str) -> bool {
    let is_token =
        |it: u8| matches!(it, b'a'..=b'z' | b'0'..=b'9') || b"-!#$%&'*+.^_`|~".contains(&it);
    (1..=usize::from(u8::MAX)).contains(&name.len()) && name.bytes().all(is_token)
}

fn put_pair(encoded: &mut Vec<u8>, name: &str, value: &str) {
    encoded.reserve(3 + name.len() + value.len());
    encoded.push(name.len() as u8);
    encoded.extend((value.len() as u16).to_le_bytes());
    encoded.extend_from_slice(name.as_bytes());
    encoded.extend_from_slice(value.as_bytes());
}

fn take_pair<'a>(encoded: &mut &'a [u8]) -> Option<(&'a str, &'a str)> {
    let (name, value) = take_bytes(encoded)?;
    Some((str::from_utf8(name).ok()?, str::from_utf8(value).ok()?))
}

fn take_bytes<'a>(encoded: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (&[name_length, low, high], rest) = encoded.split_first_chunk()?;
    let (name, rest) = rest.split_at_checked(name_length.into())?;
    let (value, rest) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
    *encoded = rest;
    Some((name, value))
}

impl fmt::Debug for Attributes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Serialize for Attributes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de> Deserialize<'de> for Attributes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(Vec::<(String, String)>::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::{collection::vec, prelude::*, sample};

    use super::*;

    fn pairs() -> impl Strategy<Value = Vec<(String, String)>> {
        vec(("etag|last-modified|[a-z0-9_-]{1,9}", "(?s).{0,12}"), 1..5)
    }

    pub(crate) fn attributes() -> impl Strategy<Value = Attributes> {
        pairs().prop_map(|pairs| Attributes::new(pairs).unwrap())
    }

    proptest! {
        #[test]
        fn pairs_round_trip(pairs in pairs()) {
            let attributes = Attributes::new(pairs.clone()).unwrap();
            let expected = pairs.iter().map(|(name, value)| (&name[..], &value[..]));
            prop_assert!(attributes.iter().eq(expected.clone()));
            let summary = attributes.summary().unwrap_or_default();
            prop_assert!(summary.iter().eq(expected.filter(|it| [ETAG, LAST_MODIFIED].contains(&it.0))));
            let json = serde_json::to_vec(&attributes).unwrap();
            prop_assert_eq!(&serde_json::from_slice::<Attributes>(&json).unwrap(), &attributes);
            prop_assert_eq!(Attributes::decode(attributes.as_bytes()), Ok(attributes));
        }

        #[test]
        fn only_canonical_encodings_decode(valid in attributes(), at: sample::Index, byte: u8) {
            let mut changed = valid.as_bytes().to_vec();
            let at = at.index(changed.len());
            changed[at] = byte;
            for bytes in [&changed[..at], &changed] {
                if let Ok(decoded) = Attributes::decode(bytes) {
                    let again = Attributes::new(decoded.iter()).unwrap();
                    prop_assert_eq!(again.as_bytes(), bytes);
                }
            }
        }
    }

    #[test]
    fn names_and_size_are_checked() {
        let attributes = Attributes::new([("Content-Type", "a/B")]).unwrap();
        assert_eq!(attributes.as_bytes(), b"\x0c\x03\0content-typea/B");
        assert_eq!(attributes.get("Content-type"), Some("a/B"));
        for name in ["", "a b", "a:", "a\r\n", "ä", &"a".repeat(256)] {
            let refused = Attributes::new([(name, "")]);
            assert_eq!(refused, Err(AttributesError::InvalidName), "{name:?}");
        }
        let of_length = |length| Attributes::new([("a", "x".repeat(length - 4))]);
        let largest = of_length(Attributes::MAX_BYTES).unwrap();
        assert_eq!(largest.as_bytes().len(), Attributes::MAX_BYTES);
        for length in [Attributes::MAX_BYTES + 1, 70_000] {
            assert_eq!(of_length(length), Err(AttributesError::TooLarge));
        }
    }
}
