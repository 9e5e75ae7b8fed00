//! Restores: a parked value that is read comes back to the nodes, as the same version.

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

/// Restores that run at once, and those that wait too. More are left to a later read.
const PARALLEL: usize = 8;
const MOST: usize = 1_024;

/// How long a client waits for one that reads from the nodes itself.
const DEADLINE: Duration = Duration::from_secs(50);

/// Set when a restore has ended: to why, if the nodes have no room for the value.
type RestoreEnd = Option<Result<(), String>>;

/// The restores that are under way.
pub(crate) struct Restores {
    pub(super) blocks: Arc<BlockCache>,
    under_way: Mutex<BTreeMap<WriteId, watch::Sender<RestoreEnd>>>,
    running: Semaphore,
}

impl Default for Restores {
    fn default() -> Self {
        Self {
            blocks: Arc::default(),
            under_way: Mutex::default(),
            running: Semaphore::new(PARALLEL),
        }
    }
}

impl Restores {
    /// The value of a key on the nodes, which is `found` unless that is parked.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] if it is not there in time. The restore goes on.
    /// [`Error::OutOfMemory`] if it does not fit.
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
        if is_elsewhere || cache.is_open().is_err() {
            return Err(Error::Unreachable(
                "the value is not back on the nodes yet".into(),
            ));
        }
        Ok(found)
    }

    /// Restores `parked`, unless that is under way; what tells of its end.
    pub(super) fn begin(
        self: &Arc<Self>,
        cache: &Cache,
        parked: &Arc<Object>,
    ) -> Option<watch::Receiver<RestoreEnd>> {
        let (mut under_way, write) = (self.under_way(), parked.write());
        if !under_way.contains_key(&write) && under_way.len() < MOST {
            under_way.insert(write, watch::Sender::default());
            let run = self.clone().run(cache.without_locks(), parked.clone());
            task::spawn(run.instrument(debug_span!("restore", %write, size = parked.size())));
        }
        under_way.get(&write).map(watch::Sender::subscribe)
    }

    async fn run(self: Arc<Self>, cache: Cache, parked: Arc<Object>) {
        let _running = self.running.acquire().await;
        let restored = self.restore(&cache, &parked).await;
        if let Err(error) = &restored {
            info!(object = ?parked, %error, "object stays parked");
        }
        if let Some(ended) = self.under_way().remove(&parked.write()) {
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

    fn under_way(&self) -> MutexGuard<'_, BTreeMap<WriteId, watch::Sender<RestoreEnd>>> {
        self.under_way.lock()
    }
}
