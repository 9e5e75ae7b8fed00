//! Lists all objects under a prefix that has an origin, for `warm`, pins and preloads.

use std::collections::BTreeMap;

use infinicache_engine::Error;
use infinicache_host::boxed;
use infinicache_objects::Database;

use super::Keyspace;
use crate::cache::Cache;

impl Keyspace {
    /// Lists the objects whose keys start with `prefix` at its origin, as they will be after the
    /// unflushed writes. Returns the rest of each key and its size, or `None` if the origin has no
    /// listing.
    ///
    /// # Errors
    ///
    /// Fails if the prefix has no origin, or if the origin does.
    #[boxed]
    pub async fn list_origin(&self, prefix: &[u8]) -> Result<Option<Vec<(String, u64)>>, Error> {
        let stored = self.keys.encode(prefix);
        let origin = self.features.policies.sources.of(&stored);
        let no_origin = || {
            Error::Refused(
                "no policy gives this prefix an origin; for a bucket, write NAME/ or NAME/PREFIX, without s3://"
                    .into(),
            )
        };
        let (source, name) = origin.ok_or_else(no_origin)?;
        // First, so that an object that is flushed meanwhile is in at least one of the two.
        let mut sizes = self.features.write_back.unflushed_sizes(&stored);
        let Some(objects) = source.list(name).await? else {
            return Ok(None);
        };
        for object in objects {
            if let Some(rest) = object.key.get(name.len()..) {
                sizes.entry(rest.to_owned()).or_insert(Some(object.size));
            }
        }
        Ok(Some(without_deleted(sizes)))
    }
}

impl Cache {
    /// Like [`Keyspace::list_origin`] in database 0, but returns only the unflushed objects.
    pub fn list_unflushed(&self, prefix: &[u8]) -> Vec<(String, u64)> {
        without_deleted(
            self.features
                .write_back
                .unflushed_sizes(&Database::default().encode(prefix)),
        )
    }
}

fn without_deleted(sizes: BTreeMap<String, Option<u64>>) -> Vec<(String, u64)> {
    let objects = sizes.into_iter();
    objects
        .filter_map(|(rest, size)| Some((rest, size?)))
        .collect()
}
