//! The label that a node keeps with a chunk: what the proxy needs to know to tell,
//! from chunks alone, which objects there are.
//!
//! ```text
//!   0        1        2        3       4       12        20        28         36         40
//!   +--------+--------+--------+-------+-------+---------+---------+----------+----------+-----
//!   | format | data   | parity |   0   | size  | epoch   | counter | expires  | changes  | key
//!   +--------+--------+--------+-------+-------+---------+---------+----------+----------+-----
//!      u8       u8       u8       u8      u64    version    u64    u64, 0 never    u32
//! ```
//!
//! `changes` counts how often the expiry of the object had been changed when the
//! chunk was completed: of several the last one counts, wherever it is kept.
//!
//! Formats 2 and 3 are for the other [kinds](Kind) of object. They begin with `0, format, data, parity`
//! and continue as above. A version that knows only format 1 refuses to start when the first byte is
//! higher than 1, but frees the chunk when it is 0. So after a rollback these objects are misses.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use infinicache_erasure::{Code, Geometry};
use infinicache_wire::{Version, inventory::Expiry};

/// The layout above.
const FORMAT: u8 = 1;

/// The formats of [`Kind::Internal`] and [`Kind::Head`].
const INTERNAL: u8 = 2;
const HEAD_OF_PARTS: u8 = 3;

/// What an object is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// The whole value of its key.
    #[default]
    Value,
    /// An object of the proxy's own, which no client can name.
    Internal,
    /// An empty object that stands for a value made of internal parts. The label has the id of the last
    /// part in place of the size.
    Head(u64),
}

/// Bytes before the key.
const HEAD: usize = 40;

/// Length of the label of a chunk of `key`'s value.
pub fn length(key: &[u8]) -> usize {
    HEAD + key.len()
}

/// Writes the label of a [`Kind::Value`].
pub fn encode(key: &[u8], geometry: &Geometry, version: Version, expiry: Expiry) -> Bytes {
    encode_kind(Kind::Value, key, geometry, version, expiry)
}

/// Writes the label of any kind of object.
pub fn encode_kind(
    kind: Kind,
    key: &[u8],
    geometry: &Geometry,
    version: Version,
    expiry: Expiry,
) -> Bytes {
    let mut label = BytesMut::with_capacity(length(key));
    let code = geometry.code();
    let (data, parity) = (code.data() as u8, code.parity() as u8);
    let (first, size) = match kind {
        Kind::Value => ([FORMAT, data, parity, 0], geometry.size()),
        Kind::Internal => ([0, INTERNAL, data, parity], geometry.size()),
        Kind::Head(last_part) => ([0, HEAD_OF_PARTS, data, parity], last_part),
    };
    label.put_slice(&first);
    label.put_u64_le(size);
    label.put_u64_le(version.epoch);
    label.put_u64_le(version.counter);
    label.put_u64_le(expiry.at_ms);
    label.put_u32_le(expiry.sequence);
    label.put_slice(key);
    label.freeze()
}

/// What a label says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    /// What the object is.
    pub kind: Kind,
    /// Whose value the chunk is of.
    pub key: Bytes,
    /// How the value is cut into chunks.
    pub geometry: Geometry,
    /// Which value of the key it is.
    pub version: Version,
    /// When the value expires.
    pub expiry: Expiry,
}

/// Why bytes are not read as a label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    /// They are of a format that a later version writes: what they are of may be all there is.
    #[error("label of format {0}, only {FORMAT} is known")]
    Newer(u8),
    /// They are no label.
    #[error("no label")]
    Malformed,
}

/// Reads a label.
///
/// # Errors
///
/// If it is none, or of a later version.
pub fn decode(mut label: Bytes) -> Result<Label, LabelError> {
    match label.first() {
        Some(&format) if format > FORMAT => return Err(LabelError::Newer(format)),
        _ if label.len() < HEAD => return Err(LabelError::Malformed),
        _ => {}
    }
    let (first, size) = (label.get_u32().to_be_bytes(), label.get_u64_le());
    let (kind, data, parity, size) = match first {
        [FORMAT, data, parity, _] => (Kind::Value, data, parity, size),
        [0, INTERNAL, data, parity] => (Kind::Internal, data, parity, size),
        [0, HEAD_OF_PARTS, data, parity] => (Kind::Head(size), data, parity, 0),
        _ => return Err(LabelError::Malformed),
    };
    let code = Code::new(usize::from(data), usize::from(parity));
    let code = code.map_err(|_| LabelError::Malformed)?;
    if size > infinicache_erasure::MAX_SIZE {
        return Err(LabelError::Malformed);
    }
    Ok(Label {
        kind,
        geometry: Geometry::new(size, code),
        version: Version {
            epoch: label.get_u64_le(),
            counter: label.get_u64_le(),
        },
        expiry: Expiry {
            at_ms: label.get_u64_le(),
            sequence: label.get_u32_le(),
        },
        key: label,
    })
}

/// Any bytes are no label, or one that says the same when it is written anew.
///
/// # Panics
///
/// If that is not so.
#[cfg(fuzzing)]
pub fn reads_back(bytes: Bytes) {
    if let Ok(label) = decode(bytes) {
        let (key, geometry) = (&label.key, &label.geometry);
        let written = encode_kind(label.kind, key, geometry, label.version, label.expiry);
        assert_eq!(decode(written), Ok(label));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_says_what_the_picture_says() {
        let geometry = Geometry::new(0x0102, Code::new(10, 2).unwrap());
        let version = Version {
            epoch: 3,
            counter: 4,
        };
        let expiry = Expiry {
            sequence: 6,
            at_ms: 5,
        };
        let label = encode(b"key", &geometry, version, expiry);
        assert_eq!(label[..4], [1, 10, 2, 0]);
        assert_eq!(label[4..12], 0x0102u64.to_le_bytes());
        assert_eq!(label[12..20], 3u64.to_le_bytes());
        assert_eq!(label[20..28], 4u64.to_le_bytes());
        assert_eq!(label[28..36], 5u64.to_le_bytes());
        assert_eq!(label[36..40], 6u32.to_le_bytes());
        assert_eq!(&label[HEAD..], b"key");
        assert_eq!(label.len(), length(b"key"));
        let read = Label {
            kind: Kind::Value,
            key: Bytes::from_static(b"key"),
            geometry,
            version,
            expiry,
        };
        assert_eq!(decode(label), Ok(read));
    }

    #[test]
    fn other_kinds_begin_with_the_zero_that_makes_earlier_versions_free_them() {
        let (code, version) = (Code::new(1, 2).unwrap(), Version::default());
        for (kind, size, format) in [(Kind::Internal, 9, 2), (Kind::Head(u64::MAX), 0, 3)] {
            let geometry = Geometry::new(size, code);
            let label = encode_kind(kind, b"key", &geometry, version, Expiry::default());
            assert_eq!(label[..4], [0, format, 1, 2]);
            assert_eq!(label.len(), length(b"key"));
            let read = decode(label).unwrap();
            assert_eq!((read.kind, read.geometry), (kind, geometry));
        }
    }

    #[test]
    fn what_is_no_label_is_not_read_as_one() {
        let geometry = Geometry::new(1, Code::new(1, 2).unwrap());
        let version = Version {
            epoch: 1,
            counter: 1,
        };
        let label = encode(b"", &geometry, version, Expiry::default());
        assert!(decode(label.clone()).is_ok());
        let malformed = Err(LabelError::Malformed);
        assert_eq!(decode(Bytes::new()), malformed);
        assert_eq!(decode(label.slice(..HEAD - 1)), malformed);
        for (at, byte) in [(0, 0), (1, 0), (11, 0xff)] {
            let mut changed = label.to_vec();
            changed[at] = byte;
            assert_eq!(decode(changed.into()), malformed, "byte {at}");
        }
    }

    #[test]
    fn decoding_distinguishes_a_label_of_a_later_format_from_what_is_none() {
        for label in [&[2][..], &[9; HEAD]] {
            let newer = Err(LabelError::Newer(label[0]));
            assert_eq!(decode(Bytes::copy_from_slice(label)), newer);
        }
    }
}
