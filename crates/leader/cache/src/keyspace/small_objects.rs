//! Shortcuts for values of one stripe, whose lookups cost more than their bytes.

use std::{
    ops::Range,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::boxed;
use infinicache_objects::{Object, ObjectRef, ValueReader};
use infinicache_read_through::Counting;
use infinicache_wire::{control::Located, pages::Offsets};

use super::{Keyspace, locate::Location};

/// The bytes of a value of one stripe. This does not keep them on the nodes.
#[derive(Debug)]
pub struct SmallValue(Weak<Object>);

/// The result of [`Keyspace::locate_small`].
#[derive(Debug)]
pub enum SmallLookup {
    /// The description of the value, without routes, and its bytes.
    Found(Box<Located>, SmallValue),
    /// The key has no value.
    Missing,
    /// The caller must [locate](Keyspace::locate) the value. Nothing was counted.
    Declined,
}

impl Keyspace {
    /// Locates a value for a reader in this process, if it is one stripe on the nodes.
    #[boxed]
    pub async fn locate_small(&self, key: &[u8], offsets: Offsets) -> Result<SmallLookup, Error> {
        let key = &*self.keys.encode(key);
        if self.peek_small(key).is_none() {
            return Ok(SmallLookup::Declined);
        }
        let Some(found) = self.resolve(key, self.objects.find(key), offsets).await? else {
            self.count_lookup(key, None, offsets, Counting::AtLookup);
            self.features.traffic.read(false);
            return Ok(SmallLookup::Missing);
        };
        let readable = self.readable_for(&found, offsets);
        if !readable.is_one_stripe() {
            return Ok(SmallLookup::Declined);
        }
        self.features.traffic.read(self.count_lookup(
            key,
            Some(&found),
            offsets,
            Counting::AtLookup,
        ));
        let located = self.location(&readable, None, false).located;
        Ok(SmallLookup::Found(
            Box::new(located),
            SmallValue(Arc::downgrade(&readable.holder().0)),
        ))
    }

    /// Reads `range` of a value that [`Self::locate_small`] has found, without retrying.
    #[boxed]
    pub async fn read_small(
        &self,
        value: &SmallValue,
        range: Range<u64>,
    ) -> Result<Vec<Bytes>, Error> {
        let object = value.0.upgrade().ok_or(Error::Lost { have: 0, need: 1 })?;
        let mut reader = ValueReader::for_client(&self.objects, &object, range)?;
        Ok(reader.next().await?.unwrap_or_default())
    }

    /// Locates a value that `holder` expects to read soon, and grants it a lease. Returns `None` unless the
    /// value is one stripe on the nodes and needs no revalidation. Counts no access.
    #[boxed]
    pub async fn lease_ahead(
        &self,
        key: &[u8],
        direct: bool,
        holder: u64,
    ) -> Result<Option<Location>, Error> {
        let request = self.key_leases().request(holder);
        let key = &*self.keys.encode(key);
        let is_due =
            |found: &ObjectRef| self.features.read_through.until_due(found) == Some(Duration::ZERO);
        let Some(found) = self.peek_small(key).filter(|found| !is_due(found)) else {
            return Ok(None);
        };
        let Some(found) = self.resolve(key, Some(found), Offsets::NONE).await? else {
            return Ok(None);
        };
        let readable = self.peek_readable(&found);
        if !readable.is_one_stripe() {
            return Ok(None);
        }
        let grant = self.grant_key_lease(request, &found);
        Ok(grant.map(|grant| {
            let mut location = self.location(&readable, None, direct);
            location.located.grant = Some(grant);
            location
        }))
    }

    /// Returns the value of a stored key if it is no longer than a stripe.
    fn peek_small(&self, key: &[u8]) -> Option<ObjectRef> {
        let stripe = self.objects.settings().code.data() * infinicache_erasure::UNIT_MAX;
        self.features
            .write_back
            .peek_written(key)
            .filter(|found| found.size() <= stripe as u64)
    }
}
