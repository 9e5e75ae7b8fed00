//! Copies a parked value back to the nodes when it is read. Its version does not change.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_engine::{Error, upload};
use infinicache_host::{task, watch};
use infinicache_tiers::BlockCache;
use infinicache_wire::WriteId;
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Semaphore, time};
use tracing::{Instrument, debug_span, info};

use super::read::ExternalReader;
use crate::{
    cache::{Cache, migration::commit_in_place},
    metadata::catalog::{Object, ObjectRef},
};

/// The maximum number of concurrent restores.
const PARALLEL: usize = 8;
/// The maximum number of running and queued restores. Any others are left to a later read.
const MAX_PENDING: usize = 1_024;

/// How long a client that reads directly from the nodes waits for a restore.
const DEADLINE: Duration = Duration::from_secs(50);

/// `Some` once a restore has ended. Holds an error message if the value did not fit on the nodes.
type RestoreEnd = Option<Result<(), String>>;

/// The restores in progress.
pub(crate) struct Restores {
    pub(super) blocks: Arc<BlockCache>,
    in_progress: Mutex<BTreeMap<WriteId, watch::Sender<RestoreEnd>>>,
    running: Semaphore,
}

impl Default for Restores {
    fn default() -> Self {
        Self {
            blocks: Arc::default(),
            in_progress: Mutex::default(),
            running: Semaphore::new(PARALLEL),
        }
    }
}

impl Restores {
    /// Returns `found` if it is on the nodes. If it is parked, restores it and returns the key's
    /// current value.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] if the restore does not finish in time. It continues in the
    /// background. [`Error::OutOfMemory`] if the value does not fit.
    pub(crate) async fn on_nodes(
        self: &Arc<Self>,
        cache: &Cache,
        found: ObjectRef,
    ) -> Result<Option<ObjectRef>, Error> {
        let (ObjectRef(object), metadata) = (&found, cache.metadata());
        if !object.residence.is_parked() {
            return Ok(Some(found));
        }
        if let Some(mut ended) = self.begin(cache, object)
            && let Ok(Ok(Some(end))) =
                time::timeout(DEADLINE, ended.wait_for(Option::is_some)).await
        {
            end.map_err(Error::OutOfMemory)?;
        }
        let found = metadata.find(object.key());
        metadata.until_logged(object.key()).await?;
        let is_elsewhere = match &found {
            Some(found) => found.0.residence.is_parked(),
            None => metadata.policies.origin(object.key()).is_some(),
        };
        if is_elsewhere || cache.check_open().is_err() {
            return Err(Error::Unreachable(
                "the value has not been restored to the nodes yet".into(),
            ));
        }
        Ok(found)
    }

    /// Starts restoring `parked` unless that is already in progress. Returns a receiver for the
    /// result, or `None` if too many restores are pending.
    pub(super) fn begin(
        self: &Arc<Self>,
        cache: &Cache,
        parked: &Arc<Object>,
    ) -> Option<watch::Receiver<RestoreEnd>> {
        let (mut pending, write) = (self.lock_in_progress(), parked.write());
        if !pending.contains_key(&write) && pending.len() < MAX_PENDING {
            pending.insert(write, watch::Sender::default());
            let run = self.clone().run(cache.without_locks(), parked.clone());
            task::spawn(run.instrument(debug_span!("restore", %write, size = parked.size())));
        }
        pending.get(&write).map(watch::Sender::subscribe)
    }

    async fn run(self: Arc<Self>, cache: Cache, parked: Arc<Object>) {
        let _running = self.running.acquire().await;
        let restored = self.restore(&cache, &parked).await;
        if let Err(error) = &restored {
            info!(object = ?parked, %error, "cannot restore a parked object");
        }
        if let Some(ended) = self.lock_in_progress().remove(&parked.write()) {
            ended.send_replace(Some(match restored {
                Err(Error::OutOfMemory(why)) => Err(why),
                _ => Ok(()),
            }));
        }
    }

    async fn restore(&self, cache: &Cache, parked: &Arc<Object>) -> Result<(), Error> {
        let (key, size) = (Bytes::copy_from_slice(parked.key()), parked.size());
        if !cache
            .metadata()
            .peek(&key)
            .is_some_and(|it| Arc::ptr_eq(&it.0, parked))
        {
            return Ok(());
        }
        let source =
            ExternalReader::new(cache, &self.blocks, parked, 0..size).ok_or(Error::Miss)?;
        let upload = upload(cache, &key, Some(size), source).await?;
        if commit_in_place(cache, upload, parked).await? {
            cache.metrics().tiers.restored.inc();
        }
        Ok(())
    }

    fn lock_in_progress(&self) -> MutexGuard<'_, BTreeMap<WriteId, watch::Sender<RestoreEnd>>> {
        self.in_progress.lock()
    }
}
