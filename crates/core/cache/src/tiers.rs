//! Moves values between memory, other node classes, the backing store and origins.
//!
//! - [`demotion`], [`promotion`]: move values between node classes;
//! - [`jobs`]: applies the quotas, warm-up and end times of policies;
//! - [`policy_file`]: signals to `infinicache job` that its change is in effect;
//! - [`load`]: reads the backing store's log when a leader starts;
//! - [`parking`]: decides which values to back up and park;
//! - [`backup`]: copies values to the store;
//! - [`final_backup`]: backs up the remaining values at shutdown;
//! - [`store_limits`]: evicts values from the store;
//! - `read`: reads a value from whichever tier has it;
//! - `restore`: copies a parked value back to the nodes;
//! - `fill`: fetches a missing value from its origin.

pub(crate) mod backup;
pub(crate) mod demotion;
mod fill;
pub(crate) mod final_backup;
pub(crate) mod jobs;
pub(crate) mod load;
pub(crate) mod parking;
pub(crate) mod policy_file;
pub(crate) mod promotion;
mod read;
mod restore;
mod round;
pub(crate) mod store_limits;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures_util::future::try_join_all;
use infinicache_engine::{Error, ReadError};
use infinicache_host::fail_point;
use infinicache_wire::cache_report::StoreReport;

pub use self::read::TieredReader;
use self::{fill::Fills, read::ExternalReader, restore::Restores};
use crate::{cache::Cache, metadata::catalog::ObjectRef};

/// The number of keys that `resolve_all` resolves concurrently.
const RESOLVE_BATCH: usize = 16;

/// The restores and fills in progress, which client requests start and wait for.
#[derive(Default)]
pub(crate) struct Tiers {
    pub(crate) restores: Arc<Restores>,
    pub(crate) fills: Arc<Fills>,
}

impl Tiers {
    /// Turns the catalog's result for `key` into one that a client may see: waits until the store's
    /// log agrees with it, and fills a miss from the key's origin.
    ///
    /// # Errors
    ///
    /// Fails if the store or the origin does not respond.
    pub(crate) async fn resolve(
        &self,
        cache: &Cache,
        key: &[u8],
        found: Option<ObjectRef>,
    ) -> Result<Option<ObjectRef>, Error> {
        if !fail_point("reads_wait_for_the_log") {
            cache.metadata().until_logged(key).await?;
        }
        if found.is_none() && cache.metadata().policies.origin(key).is_some() {
            return Box::pin(self.fills.read_through(cache, key)).await;
        }
        Ok(found)
    }

    /// Calls [`Self::resolve`] for each key, in concurrent batches, and updates `values` in place.
    pub(crate) async fn resolve_all(
        &self,
        cache: &Cache,
        keys: &[Bytes],
        values: &mut [Option<ObjectRef>],
    ) -> Result<(), Error> {
        for (keys, values) in keys
            .chunks(RESOLVE_BATCH)
            .zip(values.chunks_mut(RESOLVE_BATCH))
        {
            let mut resolving = Vec::with_capacity(keys.len());
            for (key, value) in keys.iter().zip(values) {
                resolving.push(async {
                    self.resolve(cache, key, value.take())
                        .await
                        .map(|it| *value = it)
                });
            }
            try_join_all(resolving).await?;
        }
        Ok(())
    }

    /// Starts reading a range of a value from the nodes, falling back to its external copy. The
    /// result has the same meaning as for [`Cache::read`].
    pub(crate) async fn read(
        &self,
        cache: &Cache,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<TieredReader>, ReadError> {
        let ObjectRef(object) = found;
        if !object.residence.is_parked() {
            let read = cache.read(found, range.clone()).await;
            if matches!(read, Ok(Some(_))) || !object.residence.is_backed_up() {
                return Ok(read?.map(TieredReader::Nodes));
            }
        } else if object.residence.backup().is_some() || range == (0..object.size()) {
            self.restores.begin(cache, object);
        }
        // A full store may have just dropped the backup of a value on nodes.
        let Some(reader) = ExternalReader::new(cache, &self.restores.blocks, object, range) else {
            return Ok(None);
        };
        Box::pin(reader.begin()).await
    }
}

/// Checks that clients may write `key`.
///
/// Keys of a job that has ended are read-only. So are keys with an origin, because after an
/// eviction readers would get the origin's older value again.
pub(crate) fn check_writable(cache: &Cache, key: &[u8]) -> Result<(), Error> {
    let metadata = cache.metadata();
    if metadata.policies.has_ended(key, || metadata.now()) {
        return Err(Error::Refused("the job of this key has ended".into()));
    }
    match metadata.policies.origin(key) {
        Some(_) => Err(Error::Refused(
            "the key belongs to an origin: change it there, then DEL it".into(),
        )),
        None => Ok(()),
    }
}

/// Returns the status of the backing store, if there is one.
pub(crate) fn report(cache: &Cache) -> Option<StoreReport> {
    let metrics = &cache.metrics().tiers;
    cache.metadata().log.as_ref().map(|_| StoreReport {
        objects: metrics.backed_up.get(),
        bytes: metrics.backed_up_bytes.get(),
        lag_seconds: metrics.backup_lag.get(),
        failure: metrics.requests.store_failure(),
    })
}
