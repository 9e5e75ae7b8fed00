//! Tiers: values that are behind memory: on other nodes, in a backing store or at their origin.
//!
//! - [`demotion`], [`promotion`]: values move between the classes of nodes;
//! - [`jobs`]: quotas and ends of policies; [`policy_file`]: tells `infinicache job` that they apply;
//! - [`load`]: a new run reads the log of the store;
//! - [`parking`]: which values go to the store and leave the nodes; [`backup`]: one goes there;
//!   [`final_backup`]: all do before the cache stops; [`store_limits`]: which leave the store;
//! - `read`: a value comes from wherever it is; `restore`: and back to the nodes;
//! - `fill`: a miss is fetched from its origin.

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

const AT_ONCE: usize = 16;

/// What commands need of the tiers.
#[derive(Default)]
pub(crate) struct Tiers {
    pub(crate) restores: Arc<Restores>,
    pub(crate) fills: Arc<Fills>,
}

impl Tiers {
    /// What a client may hear of a key of which the catalog says `found`.
    ///
    /// # Errors
    ///
    /// If the store, or the key's origin, does not answer.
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

    /// The same of several keys, of which origins are asked some at a time.
    pub(crate) async fn resolve_all(
        &self,
        cache: &Cache,
        keys: &[Bytes],
        values: &mut [Option<ObjectRef>],
    ) -> Result<(), Error> {
        for (keys, values) in keys.chunks(AT_ONCE).zip(values.chunks_mut(AT_ONCE)) {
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

    /// Begins to read a range of a value: from the nodes, or else from its copy. As [`Cache::read`].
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
        // A full store may have dropped the backup of a value on nodes just now.
        let Some(reader) = ExternalReader::new(cache, &self.restores.blocks, object, range) else {
            return Ok(None);
        };
        Box::pin(reader.begin()).await
    }
}

/// Whether a client may set `key`. At an origin, an evicted value would be followed by an older one.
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

/// How the backing store is, if there is one.
pub(crate) fn report(cache: &Cache) -> Option<StoreReport> {
    let figures = &cache.metrics().tiers;
    cache.metadata().log.as_ref().map(|_| StoreReport {
        objects: figures.backed_up.get(),
        bytes: figures.backed_up_bytes.get(),
        lag_seconds: figures.backup_lag.get(),
        failure: figures.requests.store_failure(),
    })
}
