//! Key spaces: the keys that a client can name.
//!
//! They are those of the database that it has selected, and begin with the prefix of its tenant, if
//! it is one's:
//!
//! ```text
//! database 0, no tenant    key  ->  key
//! database 0, `acme:`      key  ->  acme:key
//! database 3, `acme:`      key  ->  \0 \3 acme:key
//! ```

use std::borrow::Cow;

use bytes::Bytes;

use super::{database::Database, tenant::Prefix};

/// The keys that a client can name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySpace {
    pub database: Database,
    pub prefix: Prefix,
}

impl KeySpace {
    /// The same of another database.
    pub fn of(&self, database: Database) -> Self {
        let prefix = self.prefix.clone();
        Self { database, prefix }
    }

    /// The stored form of a key.
    pub fn stored<'a>(&self, key: &'a [u8]) -> Cow<'a, [u8]> {
        match self.prefix.full(key) {
            Cow::Borrowed(key) => self.database.stored(key),
            Cow::Owned(full) => match self.database.stored(&full) {
                Cow::Borrowed(_) => full.into(),
                Cow::Owned(stored) => stored.into(),
            },
        }
    }

    /// The same, to be kept.
    pub fn kept(&self, key: &Bytes) -> Bytes {
        self.database.kept(&self.prefix.kept(key))
    }

    /// A stored key as a client names it; `None` if it cannot.
    pub fn key<'a>(&self, stored: &'a [u8]) -> Option<&'a [u8]> {
        let is_here = Database::of(stored) == self.database && !Database::is_internal(stored);
        let full = is_here.then(|| Database::key(stored))?;
        self.prefix.own(full)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn what_is_named_in_a_key_space_is_in_it_and_in_no_other(
            key: Vec<u8>,
            places in prop::array::uniform2((0u64..16, 0usize..3)),
        ) {
            let [here, there] = places.map(|(number, tenant)| KeySpace {
                database: Database::new(number).unwrap(),
                prefix: Prefix::new([b"acme:", b"beta:", &b"acme2"[..]][tenant]).unwrap(),
            });
            let stored = here.kept(&Bytes::copy_from_slice(&key));
            prop_assert_eq!(&*here.stored(&key), &stored[..]);
            prop_assert_eq!(here.key(&stored), Some(&key[..]));
            prop_assert_eq!(there.key(&stored).is_some(), here == there);
        }
    }
}
