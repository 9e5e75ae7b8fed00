//! Lists all objects under a prefix that has an origin, for `warm`, pins and preloads.

use std::collections::BTreeMap;

use infinicache_engine::Error;

use super::Keyspace;
use crate::{cache::Cache, keys::database::Database};

impl Keyspace {
    /// Lists the objects whose keys start with `prefix` at its origin, as they will be after the
    /// unflushed writes. Returns the rest of each key and its size, or `None` if the origin has no
    /// listing.
    ///
    /// # Errors
    ///
    /// Fails if the prefix has no origin, or if the origin does.
    pub async fn list_origin(&self, prefix: &[u8]) -> Result<Option<Vec<(String, u64)>>, Error> {
        let stored = self.keys.encode(prefix);
        let origin = self.cache.metadata().policies.origin(&stored);
        let no_origin = || {
            Error::Refused(
                "no policy gives this prefix an origin; for a bucket, write NAME/ or NAME/PREFIX"
                    .into(),
            )
        };
        let (source, name) = origin.ok_or_else(no_origin)?;
        // First, so that an object that is flushed meanwhile is in at least one of the two.
        let mut sizes = self.cache.unflushed_sizes(&stored);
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
        without_deleted(self.unflushed_sizes(&Database::default().encode(prefix)))
    }

    /// Returns the unflushed writes by the rest of their keys. A delete has no size.
    fn unflushed_sizes(&self, stored_prefix: &[u8]) -> BTreeMap<String, Option<u64>> {
        let metadata = self.metadata();
        let mut sizes = BTreeMap::new();
        let Some(backlog) = metadata.backlogs.of(stored_prefix) else {
            return sizes;
        };
        let queue = backlog.queue();
        for entry in queue.latest_from(stored_prefix) {
            let Some(rest) = entry.key.owner.strip_prefix(stored_prefix) else {
                break;
            };
            let Some(entry) = metadata.visible_entry(&queue, entry) else {
                continue;
            };
            let exists = metadata.entry_value(entry).is_some();
            sizes.insert(
                String::from_utf8_lossy(rest).into_owned(),
                exists.then_some(entry.key.size),
            );
        }
        sizes
    }
}

fn without_deleted(sizes: BTreeMap<String, Option<u64>>) -> Vec<(String, u64)> {
    let objects = sizes.into_iter();
    objects
        .filter_map(|(rest, size)| Some((rest, size?)))
        .collect()
}
