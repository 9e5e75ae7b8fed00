//! Finds the origin of a key.

use std::sync::{
    Arc,
    atomic::{
        AtomicBool,
        Ordering::{Acquire, Release},
    },
};

use futures_util::{StreamExt, TryStreamExt};
use infinicache_objects::{Database, KeyPolicies};
use infinicache_origin::{KeyOrigins, Origin};
use infinicache_pages::{Body, OpenRange, PageError};
use infinicache_policy::KeyPolicy;
use infinicache_wire::{
    pages::{Intent, PageSource, Record},
    transfers::OriginObject,
};
use parking_lot::{RwLock, RwLockReadGuard};

use crate::origin_source::{FetchError, OriginSource};

/// The policies with their origins, in matching order. A policy without one hides those of shorter prefixes.
pub(crate) type SourceTable = Vec<(KeyPolicy, Option<OriginSource>)>;

/// The origins of the policies that are in effect.
#[derive(Debug, Default)]
pub struct Sources {
    /// Lets the reads of a cache without origins skip the lock.
    has_any: AtomicBool,
    table: RwLock<SourceTable>,
}

impl Sources {
    /// Replaces the origins, and the `policies` that go with them.
    pub fn replace(&self, table: SourceTable, policies: &KeyPolicies) {
        // Under this lock, so that a caller that has seen a new policy cannot get an old origin.
        let mut current = self.table.write();
        self.has_any
            .fetch_or(table.iter().any(|(_, source)| source.is_some()), Release);
        policies.replace(table.iter().map(|(policy, _)| policy.clone()).collect());
        *current = table;
    }

    /// Returns the origin of a stored key, and the key's name at that origin. Keys of hidden
    /// databases have none.
    pub fn of<'a>(&self, key: &'a [u8]) -> Option<(OriginSource, &'a [u8])> {
        if Database::of(key).is_hidden() {
            return None;
        }
        if !self.has_any.load(Acquire) {
            return None;
        }
        let table = self.table();
        let name = Database::key(key);
        let database = Database::of(key).number();
        let (policy, source) = table
            .iter()
            .find(|(policy, _)| policy.covers(database, name))?;
        Some((source.clone()?, &name[policy.prefix.len()..]))
    }

    /// Returns the origin of `object`, if this process has the same for its key as the leader.
    pub fn same_origin(&self, object: &OriginObject) -> Option<Arc<Origin>> {
        let (source, name) = self.of(&object.key)?;
        (source.object(&object.key, name) == *object).then(|| source.origin().clone())
    }

    /// Requests page `index` of `object` from its [origin](Self::same_origin).
    pub fn read_page(&self, object: &OriginObject, record: &Record, index: u64) -> Option<Body> {
        let database = Database::of(&object.key).number();
        let open =
            infinicache_pages::Origins::open(self, database, Database::key(&object.key), record)?;
        Some(open(record.page(index), Intent::ReadAhead))
    }

    /// Returns each origin, and the pattern of its keys.
    pub fn origins_by_pattern(&self) -> Vec<(String, Arc<Origin>)> {
        let table = self.table();
        let origins = table.iter().filter_map(|(policy, source)| {
            let origin = source.as_ref()?.origin().clone();
            Some((format!("{}*", policy.prefix), origin))
        });
        origins.collect()
    }

    /// Returns the hashes of all origins.
    pub fn origin_ids(&self) -> Vec<u64> {
        self.table()
            .iter()
            .filter_map(|(_, source)| Some(source.as_ref()?.id()))
            .collect()
    }

    fn table(&self) -> RwLockReadGuard<'_, SourceTable> {
        self.table.read()
    }
}

impl KeyOrigins for Sources {
    fn origin_of<'a>(&self, key: &'a [u8]) -> Option<(Arc<Origin>, &'a [u8])> {
        let table = self.table();
        let (policy, source) = table.iter().find(|(it, _)| it.covers(0, key))?;
        Some((
            source.as_ref()?.origin().clone(),
            &key[policy.prefix.len()..],
        ))
    }

    fn keeps_all(&self, prefix: &[u8]) -> bool {
        // The first policy that matches a key applies, so those after one for the whole prefix do not matter.
        for (policy, source) in self.table().iter() {
            let own = policy.prefix.as_bytes();
            let covers_all = policy.covers(0, prefix);
            let covers_some = own.starts_with(prefix) && policy.covers(0, own);
            let keeps = source.is_some() || policy.never_evicts;
            if covers_all || covers_some && !keeps {
                return keeps;
            }
        }
        false
    }
}

impl infinicache_pages::Origins for Sources {
    fn open(&self, database: u8, key: &[u8], record: &Record) -> Option<OpenRange> {
        let stored = Database::new(database.into())?.encode(key);
        let (source, name) = self.of(&stored)?;
        if record.origin != Some(source.id()) || record.source() != PageSource::OriginRanges {
            return None;
        }
        let (name, record) = (name.to_vec(), record.clone());
        Some(Arc::new(move |range, intent| {
            let failed = |error| match error {
                FetchError::Page(error) => error,
                FetchError::NoRanges => PageError::Interrupted("the origin ignores ranges".into()),
            };
            let body = source.read(&name, &record, Some(range), intent);
            body.map_err(failed).boxed()
        }))
    }
}
