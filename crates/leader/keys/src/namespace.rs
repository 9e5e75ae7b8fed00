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

use crate::{database::Database, tenant::Prefix};

/// The set of keys that a client can access.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespace {
    /// The selected database.
    pub database: Database,
    /// The tenant's prefix. Empty if the client does not belong to a tenant.
    pub prefix: Prefix,
}

impl Namespace {
    /// Returns the namespace with the same prefix in another database.
    pub fn with_database(&self, database: Database) -> Self {
        let prefix = self.prefix.clone();
        Self { database, prefix }
    }

    /// Returns the stored form of a key.
    pub fn encode<'a>(&self, key: &'a [u8]) -> Cow<'a, [u8]> {
        match self.prefix.encode(key) {
            Cow::Borrowed(key) => self.database.encode(key),
            Cow::Owned(full) => match self.database.encode(&full) {
                Cow::Borrowed(_) => full.into(),
                Cow::Owned(stored) => stored.into(),
            },
        }
    }

    /// Returns the stored form of a key as `Bytes`, without copying if it is unchanged.
    pub fn encode_owned(&self, key: &Bytes) -> Bytes {
        self.database.encode_owned(&self.prefix.encode_owned(key))
    }

    /// Returns a stored key as the client sees it, or `None` if it is outside this namespace.
    pub fn decode<'a>(&self, stored: &'a [u8]) -> Option<&'a [u8]> {
        if Database::of(stored) != self.database {
            return None;
        }
        self.prefix.strip(Database::client_key(stored)?)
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
            let [here, there] = places.map(|(number, tenant)| Namespace {
                database: Database::new(number).unwrap(),
                prefix: Prefix::new([b"acme:", b"beta:", &b"acme2"[..]][tenant]).unwrap(),
            });
            let stored = here.encode_owned(&Bytes::copy_from_slice(&key));
            prop_assert_eq!(&*here.encode(&key), &stored[..]);
            prop_assert_eq!(here.decode(&stored), Some(&key[..]));
            prop_assert_eq!(there.decode(&stored).is_some(), here == there);
        }
    }
}
