//! Numbered databases, each with its own set of keys.
//!
//! All databases share one catalog and one pool. Keys in database 0 are stored unchanged. Other
//! keys are prefixed with a zero byte and the database number, as are keys in database 0 that start
//! with a zero byte:
//!
//! ```text
//! database 0   key       ->  key
//!              \0key     ->  \0 \0 \0key
//! database 3   key       ->  \0 \3 key
//! ```
//!
//! The hidden databases have the numbers after those that clients can select.
//!
//! An [internal key](super::internal_key) has the highest bit of the number set.

use std::borrow::Cow;

use bytes::Bytes;
use infinicache_wire::HiddenDatabase;

/// The first byte of a stored key that includes a database number.
const MARK: u8 = 0;

/// The bit in the database number that marks an internal key.
const INTERNAL: u8 = 0x80;

/// A database number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(u8);

impl Database {
    /// The number of databases that clients can select.
    pub const COUNT: usize = 16;

    /// The number of hidden databases.
    pub const HIDDEN: usize = HiddenDatabase::ALL.len();

    /// The hidden database of multipart uploads.
    pub const UPLOADS: Self = Self::hidden(HiddenDatabase::Uploads);

    /// The hidden database of mirrors.
    pub const MIRRORS: Self = Self::hidden(HiddenDatabase::Mirrors);

    /// Returns the database with this number, or `None` if it is out of range.
    pub fn new(number: u64) -> Option<Self> {
        let number = u8::try_from(number).ok()?;
        (usize::from(number) < Self::COUNT).then_some(Self(number))
    }

    /// Returns a hidden database. [`Self::new`] never does.
    pub const fn hidden(database: HiddenDatabase) -> Self {
        Self(Self::COUNT as u8 + database as u8)
    }

    /// Returns whether Redis clients cannot see this database.
    pub fn is_hidden(self) -> bool {
        usize::from(self.0) >= Self::COUNT
    }

    /// Returns the database number.
    pub fn number(self) -> u8 {
        self.0
    }

    /// Returns the stored form of a key in this database.
    pub fn encode(self, key: &[u8]) -> Cow<'_, [u8]> {
        if self.0 == 0 && key.first() != Some(&MARK) {
            return key.into();
        }
        [&[MARK, self.0], key].concat().into()
    }

    /// Returns the stored form of a key as `Bytes`, without copying if it is unchanged.
    pub fn encode_owned(self, key: &Bytes) -> Bytes {
        match self.encode(key) {
            Cow::Borrowed(_) => key.clone(),
            Cow::Owned(stored) => stored.into(),
        }
    }

    /// Returns the prefix of this database's internal keys.
    pub(crate) fn internal_prefix(self) -> [u8; 2] {
        [MARK, self.0 | INTERNAL]
    }

    /// Returns a stored key without its database, or `None` if it is not internal.
    pub(crate) fn internal_body(stored: &[u8]) -> Option<&[u8]> {
        matches!(stored, [MARK, (INTERNAL..), ..]).then(|| Self::key(stored))
    }

    /// Returns a stored key without its database, or `None` if it is internal.
    pub(crate) fn client_key(stored: &[u8]) -> Option<&[u8]> {
        Self::internal_body(stored)
            .is_none()
            .then(|| Self::key(stored))
    }

    /// Returns the database of a stored key.
    pub fn of(stored: &[u8]) -> Self {
        match stored {
            [MARK, number, ..] if usize::from(number & !INTERNAL) < Self::COUNT + Self::HIDDEN => {
                Self(number & !INTERNAL)
            }
            _ => Self::default(),
        }
    }

    /// Returns a stored key without its database prefix.
    pub fn key(stored: &[u8]) -> &[u8] {
        match stored {
            [MARK, _, key @ ..] => key,
            key => key,
        }
    }
}

/// Returns the part of a key before its first slash.
pub fn bucket_of(key: &[u8]) -> Option<&str> {
    str::from_utf8(&key[..key.iter().position(|it| *it == b'/')?]).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoding_round_trips_and_is_unique(
            first: (u8, Vec<u8>),
            second: (u8, Vec<u8>),
        ) {
            let stored = [&first, &second].map(|(number, key)| {
                let database = Database(number % (Database::COUNT + Database::HIDDEN) as u8);
                let key = Bytes::copy_from_slice(key);
                let stored = database.encode_owned(&key);
                assert_eq!((Database::of(&stored), Database::key(&stored)), (database, &key[..]));
                ((database, key), stored)
            });
            let [(one, one_stored), (other, other_stored)] = stored;
            assert_eq!(one == other, one_stored == other_stored);
        }
    }

    #[test]
    fn keys_in_database_0_are_stored_unchanged() {
        assert_eq!(*Database::default().encode(b"key"), *b"key");
        assert_eq!(*Database(3).encode(b"key"), *b"\0\x03key");
    }
}
