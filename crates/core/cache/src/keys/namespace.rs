//! Maps the keys that a client uses to stored keys.
//!
//! A client can access the keys in its selected database that start with its tenant's prefix, if it
//! belongs to a tenant:
//!
//! ```text
//! database 0, no tenant    key  ->  key
//! database 0, `acme:`      key  ->  acme:key
//! database 3, `acme:`      key  ->  \0 \3 acme:key
//! ```

use std::borrow::Cow;

use bytes::Bytes;

use super::{database::Database, tenant::Prefix};

/// The set of keys that a client can access.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
// RENAME KeySpace Namespace
pub struct KeySpace {
    /// The selected database.
    pub database: Database,
    /// The tenant's prefix. Empty if the client does not belong to a tenant.
    pub prefix: Prefix,
}

impl KeySpace {
    /// Returns the namespace with the same prefix in another database.
    // RENAME of with_database
    pub fn of(&self, database: Database) -> Self {
        let prefix = self.prefix.clone();
        Self { database, prefix }
    }

    /// Returns the stored form of a key.
    // RENAME stored encode
    pub fn stored<'a>(&self, key: &'a [u8]) -> Cow<'a, [u8]> {
        match self.prefix.full(key) {
            Cow::Borrowed(key) => self.database.stored(key),
            Cow::Owned(full) => match self.database.stored(&full) {
                Cow::Borrowed(_) => full.into(),
                Cow::Owned(stored) => stored.into(),
            },
        }
    }

    /// Returns the stored form of a key as `Bytes`, without copying if it is unchanged.
    // RENAME kept encode_owned
    pub fn kept(&self, key: &Bytes) -> Bytes {
        self.database.kept(&self.prefix.kept(key))
    }

    /// Returns a stored key as the client sees it, or `None` if it is outside this namespace.
    // RENAME key decode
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
        fn key_belongs_to_exactly_one_namespace(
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
