//! Copies a parked value back to the nodes once it has been read in full, in one request or in
//! several. Its version does not change.
//!
//! For a client that cannot read pages, an origin's object is copied to one value in the same way.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use infinicache_engine::{Error, upload};
use infinicache_host::{task, watch};
use infinicache_pages::{ChunkSource, Chunks, Pages};
use infinicache_wire::{Version, WriteId};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Semaphore, time};
use tracing::{Instrument, debug_span, info};

use super::parked;
use crate::{
    cache::{Cache, migration::commit_in_place},
    metadata::catalog::{Object, ObjectRef},
};

/// The maximum number of concurrent restores from the backing store. Origins have their own limits.
const PARALLEL: usize = 8;
/// The maximum number of running and queued restores. Any others are left to a later read.
const MAX_PENDING: usize = 1_024;

/// The smallest amount that a read takes from the backing store.
const MIN_READ_BYTES: u64 = 1 << 20;

/// How long a client that can only read from the nodes waits for a restore.
const DEADLINE: Duration = Duration::from_secs(50);

/// `Some` once a restore has ended. Holds an error message if the value did not fit on the nodes.
type RestoreEnd = Option<Result<(), String>>;

/// The restores in progress.
pub(crate) struct Restores {
    /// The bytes that were read so far, for values of which only ranges were read.
    read_bytes: Mutex<BTreeMap<WriteId, u64>>,
    in_progress: Mutex<BTreeMap<Version, watch::Sender<RestoreEnd>>>,
    running: Semaphore,
}

impl Default for Restores {
    fn default() -> Self {
        Self {
            read_bytes: Mutex::default(),
            in_progress: Mutex::default(),
            running: Semaphore::new(PARALLEL),
        }
    }
}

impl Restores {
    /// Returns `range` of an object from the backing store, or `None` if it has no backup. Starts
    /// a restore if that is due.
    pub(super) fn read(
        self: &Arc<Self>,
        cache: &Cache,
        pages: &Pages,
        object: &Arc<Object>,
        range: Range<u64>,
    ) -> Option<Chunks> {
        if object.residence.is_parked() && self.is_due(object, range.end - range.start) {
            self.begin(
                cache,
                object,
                parked::read(cache, pages, object, 0..object.size())?,
            );
        }
        parked::read(cache, pages, object, range)
    }

    /// Counts a read, and returns whether the reads have cost as much as a restore would.
    fn is_due(&self, object: &Object, length: u64) -> bool {
        let mut read = self.read_bytes.lock();
        let total = read.remove(&object.write()).unwrap_or(0) + length.max(MIN_READ_BYTES);
        if total < object.size() {
            if read.len() >= MAX_PENDING {
                read.pop_first();
            }
            read.insert(object.write(), total);
        }
        total >= object.size()
    }

    /// Replaces `found` with a value on the nodes that has `bytes`, and returns the key's current
    /// value.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] if the restore does not finish in time. It continues in the
    /// background. [`Error::OutOfMemory`] if the value does not fit.
    pub(super) async fn on_nodes(
        self: &Arc<Self>,
        cache: &Cache,
        found: &ObjectRef,
        bytes: Chunks,
    ) -> Result<Option<ObjectRef>, Error> {
        let (ObjectRef(object), metadata) = (found, cache.metadata());
        cache.writes().check_length(found.size())?;
        if let Some(mut ended) = self.begin(cache, object, bytes)
            && let Ok(Ok(Some(end))) =
                time::timeout(DEADLINE, ended.wait_for(Option::is_some)).await
        {
            end.map_err(Error::OutOfMemory)?;
        }
        let found = metadata.find(object.key());
        metadata.until_logged(object.key()).await?;
        let is_elsewhere = match &found {
            Some(ObjectRef(it)) => it.residence.is_parked() || it.origin_record().is_some(),
            None => metadata.policies.origin(object.key()).is_some(),
        };
        if is_elsewhere || cache.check_open().is_err() {
            return Err(Error::Unreachable(
                "the value has not been restored to the nodes yet".into(),
            ));
        }
        Ok(found)
    }

    /// Starts restoring `parked` from `bytes` unless that is already in progress. Returns a receiver
    /// for the result, or `None` if too many restores are pending.
    fn begin(
        self: &Arc<Self>,
        cache: &Cache,
        parked: &Arc<Object>,
        bytes: Chunks,
    ) -> Option<watch::Receiver<RestoreEnd>> {
        let (mut pending, version) = (self.lock_in_progress(), parked.version());
        if !pending.contains_key(&version) && pending.len() < MAX_PENDING {
            pending.insert(version, watch::Sender::default());
            let run = self
                .clone()
                .run(cache.without_locks(), parked.clone(), bytes);
            let (write, size) = (parked.write(), parked.size());
            task::spawn(run.instrument(debug_span!("restore", %write, size)));
        }
        pending.get(&version).map(watch::Sender::subscribe)
    }

    async fn run(self: Arc<Self>, cache: Cache, parked: Arc<Object>, bytes: Chunks) {
        let _running = match parked.origin_record() {
            None => Some(self.running.acquire().await),
            Some(_) => None,
        };
        let restored = restore(&cache, &parked, bytes).await;
        if let Err(error) = &restored {
            info!(event = "restore_failed", object = ?parked, %error, "cannot restore a parked object");
        }
        if let Some(ended) = self.lock_in_progress().remove(&parked.version()) {
            ended.send_replace(Some(match restored {
                Err(Error::OutOfMemory(why)) => Err(why),
                _ => Ok(()),
            }));
        }
    }

    fn lock_in_progress(&self) -> MutexGuard<'_, BTreeMap<Version, watch::Sender<RestoreEnd>>> {
        self.in_progress.lock()
    }
}

async fn restore(cache: &Cache, parked: &Arc<Object>, bytes: Chunks) -> Result<(), Error> {
    let (key, metadata) = (parked.key(), cache.metadata());
    // A head is replaced by an equal one when it is written to the nodes.
    let is_same = |it: &Arc<Object>| {
        Arc::ptr_eq(it, parked) || it.origin_record().is_some() && it.version() == parked.version()
    };
    if !metadata.peek(key).is_some_and(|it| is_same(&it.0)) {
        return Ok(());
    }
    let size = parked.size();
    let _restoring = parked.residence.begin_restore();
    let upload = upload(cache, key, Some(size), ChunkSource::from(bytes)).await?;
    if commit_in_place(cache, upload, parked).await? {
        match parked.origin_record() {
            Some(record) => metadata
                .origin_records
                .retire_if(key, |it| Arc::ptr_eq(it, record)),
            None => _ = cache.metrics().tiers.restored.inc(),
        }
    }
    Ok(())
}
