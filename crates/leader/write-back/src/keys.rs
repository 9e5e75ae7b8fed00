//! The internal keys of a write-back bucket's backlog.
//!
//! ```text
//! entry    \0 | 0x80 | bucket/key | 0xff | sequence u64 | size u64 | version: 2 u64 | began: 2 u64 |
//!              flags u8 | 'U'
//! cursor   \0 | 0x80 | bucket/ | 0xff | 'C'
//! claim    \0 | 0x80 | bucket/key | 0xff | id u64 | 'W'
//! ```

use bytes::{Buf, BufMut, Bytes};
use infinicache_objects::bucket_of;
use infinicache_wire::Version;

const START: [u8; 2] = [0, 0x80];
const END_OF_KEY: u8 = 0xff;
const ENTRY: u8 = b'U';
const CLAIM: u8 = b'W';
const CURSOR: [u8; 2] = [END_OF_KEY, b'C'];

/// The number of bytes after the object's key in that of an entry.
const ENTRY_SUFFIX: usize = 51;

/// The description of one write or delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EntryKey {
    /// The stored key of the object.
    pub(crate) owner: Bytes,
    /// Its position in the backlog. The numbers start at 1 and have no gaps.
    pub(crate) sequence: u64,
    pub(crate) size: u64,
    pub(crate) version: Version,
    /// A version from when the leader first heard of it. It must follow all lower ones.
    pub(crate) began: Version,
    pub(crate) is_delete: bool,
    /// True if it is acknowledged only after its flush.
    pub(crate) is_through: bool,
}

impl EntryKey {
    pub(crate) fn encode(&self) -> Bytes {
        let mut stored = [&START, &self.owner[..], &[END_OF_KEY]].concat();
        stored.put_u64_le(self.sequence);
        stored.put_u64_le(self.size);
        for version in [self.version, self.began] {
            stored.put_u64_le(version.epoch);
            stored.put_u64_le(version.counter);
        }
        stored.put_u8(u8::from(self.is_delete) | u8::from(self.is_through) << 1);
        stored.put_u8(ENTRY);
        stored.into()
    }

    /// Parses a stored key. Returns `None` if it is not an entry's.
    pub(crate) fn decode(stored: &[u8]) -> Option<Self> {
        let owner = entry_owner(stored)?;
        let mut rest = &stored[START.len() + owner.len() + 1..];
        let version = |rest: &mut &[u8]| Version {
            epoch: rest.get_u64_le(),
            counter: rest.get_u64_le(),
        };
        Some(Self {
            owner: Bytes::copy_from_slice(owner),
            sequence: rest.get_u64_le(),
            size: rest.get_u64_le(),
            version: version(&mut rest),
            began: version(&mut rest),
            is_delete: rest[0] & 1 != 0,
            is_through: rest[0] & 2 != 0,
        })
    }

    /// Returns an entry that only fills its place: an unacknowledged write without content, which every
    /// release drops.
    pub(crate) fn placeholder(bucket: &str, sequence: u64, version: Version) -> Self {
        Self {
            owner: format!("{bucket}/").into(),
            sequence,
            version,
            is_through: true,
            ..Self::default()
        }
    }

    /// Returns whether it names no object, but only its bucket.
    pub(crate) fn is_placeholder(&self) -> bool {
        bucket_of(&self.owner).is_some_and(|bucket| bucket.len() + 1 == self.owner.len())
    }

    /// Returns the object's name for operators.
    pub(crate) fn name(&self) -> String {
        String::from_utf8_lossy(&self.owner).into_owned()
    }
}

/// Returns the stored key of the object, if `stored` is that of an entry.
pub(crate) fn entry_owner(stored: &[u8]) -> Option<&[u8]> {
    match stored
        .strip_prefix(&START)?
        .split_last_chunk::<ENTRY_SUFFIX>()?
    {
        (owner, [END_OF_KEY, .., ENTRY]) => Some(owner),
        _ => None,
    }
}

/// Returns the start of the stored keys of all entries of an object.
pub(crate) fn entry_prefix(owner: &[u8]) -> Bytes {
    [&START, owner, &[END_OF_KEY]].concat().into()
}

pub(crate) fn cursor_key(bucket: &str) -> Bytes {
    [&START, bucket.as_bytes(), b"/", &CURSOR].concat().into()
}

/// Returns the stored key of the record of the claim `id` on an object.
pub(crate) fn claim_key(owner: &[u8], id: u64) -> Bytes {
    [&entry_prefix(owner)[..], &id.to_le_bytes(), &[CLAIM]]
        .concat()
        .into()
}

/// Returns the stored key of the object and the ID of the claim, if `stored` is that of a claim's record.
pub(crate) fn claim_of(stored: &[u8]) -> Option<(&[u8], u64)> {
    let (owner, id) = stored
        .strip_prefix(&START)?
        .strip_suffix(&[CLAIM])?
        .split_last_chunk()?;
    Some((owner.strip_suffix(&[END_OF_KEY])?, u64::from_le_bytes(*id)))
}

/// Returns the bucket, if `stored` is the key of one of its entries or of its cursor.
pub(crate) fn backlog_of(stored: &[u8]) -> Option<&str> {
    let of_cursor = || stored.strip_prefix(&START)?.strip_suffix(&CURSOR);
    bucket_of(entry_owner(stored).or_else(of_cursor)?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The leaders of a rolling update read each other's claims. Never change these bytes, which 0.5.0 writes.
    #[test]
    fn released_claim_record_is_kept() {
        let released = b"\0\x80ckpt/a\xff\x08\x07\x06\x05\x04\x03\x02\x01W";
        let id = 0x0102_0304_0506_0708;
        assert_eq!(claim_of(released), Some((&b"ckpt/a"[..], id)));
        assert_eq!(claim_key(b"ckpt/a", id), released[..]);
    }

    proptest! {
        #[test]
        fn entries_round_trip(name: Vec<u8>, numbers: [u64; 6], is_delete: bool, is_through: bool) {
            let version = |at: usize| Version { epoch: numbers[at], counter: numbers[at + 1] };
            let key = EntryKey {
                owner: [b"b/", &name[..]].concat().into(),
                sequence: numbers[0],
                size: numbers[1],
                version: version(2),
                began: version(4),
                is_delete,
                is_through,
            };
            let stored = key.encode();
            prop_assert_eq!(backlog_of(&stored), Some("b"));
            prop_assert_eq!(backlog_of(&key.owner), None);
            let claim = claim_key(&key.owner, key.size);
            prop_assert_eq!(claim_of(&claim), Some((&key.owner[..], key.size)));
            prop_assert_eq!((backlog_of(&claim), claim_of(&stored)), (None, None));
            prop_assert_eq!(EntryKey::decode(&stored), Some(key));
            for end in 0..stored.len() {
                EntryKey::decode(&stored[..end]);
            }
        }
    }
}
