//! Databases: key spaces of their own, told apart by a number.
//!
//! All share one catalog and one pool. A key of database 0 is stored as it is, one of another
//! behind a zero byte and the number; so is one of database 0 that begins with a zero byte itself:
//!
//! ```text
//! database 0   key       ->  key
//!              \0key     ->  \0 \0 \0key
//! database 3   key       ->  \0 \3 key
//! ```
//!
//! An [internal key](super::internal_key) has the highest bit of the number set.

use std::borrow::Cow;

use bytes::Bytes;

/// What a stored key begins with that tells its database.
const MARK: u8 = 0;

/// The bit of the number that marks an internal key.
const INTERNAL: u8 = 0x80;

/// The number of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(u8);

impl Database {
    /// How many there are.
    pub const COUNT: usize = 16;

    /// The database of a number, if there is one.
    pub fn new(number: u64) -> Option<Self> {
        let number = u8::try_from(number).ok()?;
        (usize::from(number) < Self::COUNT).then_some(Self(number))
    }

    pub fn number(self) -> u8 {
        self.0
    }

    /// The stored form of a key of this database.
    pub(crate) fn stored(self, key: &[u8]) -> Cow<'_, [u8]> {
        if self.0 == 0 && key.first() != Some(&MARK) {
            return key.into();
        }
        [&[MARK, self.0], key].concat().into()
    }

    /// The same, to be kept.
    pub(crate) fn kept(self, key: &Bytes) -> Bytes {
        match self.stored(key) {
            Cow::Borrowed(_) => key.clone(),
            Cow::Owned(stored) => stored.into(),
        }
    }

    /// Returns the first bytes of this database's internal keys.
    pub(crate) fn internal(self) -> [u8; 2] {
        [MARK, self.0 | INTERNAL]
    }

    /// Returns whether a stored key is internal.
    pub(crate) fn is_internal(stored: &[u8]) -> bool {
        matches!(stored, [MARK, (INTERNAL..), ..])
    }

    /// The database of a stored key.
    pub fn of(stored: &[u8]) -> Self {
        match stored {
            [MARK, number, ..] => Self::new(u64::from(number & !INTERNAL)).unwrap_or_default(),
            _ => Self::default(),
        }
    }

    /// A stored key as its clients know it.
    pub fn key(stored: &[u8]) -> &[u8] {
        match stored {
            [MARK, _, key @ ..] => key,
            key => key,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_stored_key_tells_its_database_and_no_other_has_the_same(
            first: (u8, Vec<u8>),
            second: (u8, Vec<u8>),
        ) {
            let stored = [&first, &second].map(|(number, key)| {
                let database = Database(number % Database::COUNT as u8);
                let key = Bytes::copy_from_slice(key);
                let stored = database.kept(&key);
                assert_eq!((Database::of(&stored), Database::key(&stored)), (database, &key[..]));
                ((database, key), stored)
            });
            let [(one, one_stored), (other, other_stored)] = stored;
            assert_eq!(one == other, one_stored == other_stored);
        }
    }

    #[test]
    fn keys_of_database_0_are_stored_as_they_are() {
        assert_eq!(*Database::default().stored(b"key"), *b"key");
        assert_eq!(*Database(3).stored(b"key"), *b"\0\x03key");
    }
}
