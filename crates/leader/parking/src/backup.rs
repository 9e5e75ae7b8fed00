//! Copies values from the nodes to the backing store, with limited concurrency.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_engine::Pool;
use infinicache_host::{clock, stall_point, task};
use infinicache_objects::{BackupClaim, Object, ValueReader};
use infinicache_store::{Backup, Log, PART, StoreError};
use infinicache_transfers::Rate;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, mpsc},
    task::JoinSet,
    time,
};
use tokio_util::task::TaskTracker;
use tracing::{Instrument, debug_span, warn};

use crate::{
    parking::{Parking, ParkingOptions},
    store_limits::StoreLimits,
};

/// The maximum number of concurrent backups, which is reached with small values.
const PARALLEL: u64 = 32;

/// How long a failed backup keeps its slot, which limits the rate of further failures.
const PAUSE: Duration = Duration::from_secs(2);

/// How long writes evict without waiting after the store's limits refused a value.
const NO_ROOM_PAUSE: Duration = Duration::from_millis(250);

/// How often a backup that holds its object checks whether that was removed.
const REMOVAL_CHECK: Duration = Duration::from_millis(50);

/// The backups in progress. Dropping this aborts them.
pub struct Backups {
    pub(crate) cache: Parking,
    pub(crate) log: Arc<Log>,
    limits: tokio::sync::Mutex<StoreLimits>,
    pace: Arc<BackupPace>,
    /// The bytes of the memory budget that backups may use. `unused` has a permit per free byte.
    share: u64,
    unused: Arc<Semaphore>,
    in_progress: TaskTracker,
    tasks: Mutex<JoinSet<()>>,
}

impl Backups {
    pub(crate) fn new(cache: &Parking, log: &Arc<Log>, options: ParkingOptions) -> Self {
        let share = (cache.objects.budget().capacity() as u64 / 8).clamp(PART, PARALLEL * PART);
        cache
            .shared
            .backups
            .enable(options.backup_wait, options.store_limits.bytes);
        Self {
            cache: cache.clone(),
            log: log.clone(),
            limits: StoreLimits::new(options.store_limits).into(),
            pace: Arc::new(BackupPace {
                rate: options.store_rate,
                next: Mutex::new(clock::now()),
            }),
            share,
            unused: Arc::new(Semaphore::new(share as usize)),
            in_progress: TaskTracker::new(),
            tasks: Mutex::default(),
        }
    }

    /// Returns whether no backup is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_progress.is_empty()
    }

    /// Starts the backups that writes are waiting for. Never returns.
    pub(crate) async fn serve_requests(self: Arc<Self>) {
        let requests = &self.cache.shared.backups;
        loop {
            let claim = requests.next().await;
            if self.cache.objects.check_open().is_err() || !self.begin(claim).await {
                requests.pause(NO_ROOM_PAUSE);
            }
        }
    }

    /// Starts the backups of `objects` in order, skipping those that do not fit in the store.
    pub async fn begin_all(&self, objects: impl IntoIterator<Item = Weak<Object>>) {
        for object in objects {
            if let Some(claim) = object.upgrade().and_then(|it| BackupClaim::new(&it)) {
                self.begin(claim).await;
            }
        }
    }

    /// Waits for a free slot and starts a backup. Returns `false` if the value does not fit within
    /// the store's limits.
    async fn begin(&self, claim: BackupClaim) -> bool {
        let size = claim.size;
        let held = size.clamp(self.share / PARALLEL, PART) as u32;
        let permits = self.unused.clone().acquire_many_owned(held).await;
        let mut limits = self.limits.lock().await;
        let object = claim.object.upgrade().filter(|it| !it.is_dead());
        let Some(object) = object.filter(|_| self.log.admits(size)) else {
            return true;
        };
        let write = object.write();
        let loss = self
            .cache
            .shared
            .backup_records
            .loss_without_backup(&object);
        // A reference would keep an eviction from freeing its memory meanwhile.
        drop(object);
        if !limits.make_room(&self.cache, &self.log, size, loss).await {
            return false;
        }
        let Some(backup) = Backup::begin(&self.log, size) else {
            return true;
        };
        let (cache, pace) = (self.cache.clone(), self.pace.clone());
        let in_progress = self.in_progress.token();
        let in_flight = limits.begin_backup(size, loss);
        let work = async move {
            match back_up(&cache, &claim.object, backup, &pace).await {
                Ok(Some(backup)) => {
                    drop(permits);
                    if backup.until_durable().await {
                        cache.shared.backups.finished();
                    }
                }
                Err(error) if !is_removed(&claim.object) && !is_full(&error) => {
                    let error = format!("{error:#}");
                    warn!(%write, size, error, "backup failed; will retry");
                    drop(in_progress);
                    cache.shared.backups.pause(PAUSE);
                    time::sleep(PAUSE).await;
                }
                // The log itself reports a full store, and rejects such backups for a while.
                Ok(None) | Err(_) => {}
            }
            drop((claim, in_flight));
        };
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task::scoped(
            work.instrument(debug_span!("backup", %write, size)),
        ));
        true
    }
}

fn is_removed(object: &Weak<Object>) -> bool {
    object.upgrade().is_none_or(|it| it.is_dead())
}

fn is_full(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(StoreError::Full(_)))
}

/// Uploads and records a backup. Returns `None` if the value changed in the meantime.
async fn back_up(
    cache: &Parking,
    object: &Weak<Object>,
    backup: Backup,
    pace: &BackupPace,
) -> anyhow::Result<Option<Arc<Backup>>> {
    let (sender, mut receiver) = mpsc::channel(1);
    // If the value cannot be read, the stream ends early. That is not a failure of the store.
    let stripes = stream::poll_fn(move |context| receiver.poll_recv(context));
    let writing = backup.write(stripes.flat_map(stream::iter).map(Ok).boxed());
    let (_, written) = tokio::join!(read(cache, object, pace, sender), writing);
    written?;

    let Some(object) = object.upgrade() else {
        return Ok(None);
    };
    stall_point("record_backup").await;
    cache
        .shared
        .backup_records
        .record_backup(&object, backup)
        .await?;
    Ok(object.residence.backup())
}

/// Sends the stripes of a value. Drops the object as soon as it is fully read or removed, so that a
/// slow store never keeps node memory from being freed.
async fn read(
    cache: &Parking,
    object: &Weak<Object>,
    pace: &BackupPace,
    stripes: mpsc::Sender<Vec<Bytes>>,
) -> Option<()> {
    let held = object.upgrade()?;
    let _reading = held.residence.begin_backup_read();
    let mut reader = ValueReader::new(&cache.objects, &held, 0..held.size()).ok()?;
    let sending = async {
        while reader.remaining() > 0 {
            let permit = stripes.reserve().await.ok()?;
            let pieces = reader.next().await.ok()??;
            pace.spend(cache, pieces.iter().map(Bytes::len).sum()).await;
            permit.send(pieces);
        }
        Some(())
    };
    let removed = async {
        while !held.is_dead() {
            time::sleep(REMOVAL_CHECK).await;
        }
    };
    tokio::select! {
        biased;
        sent = sending => sent,
        () = removed => None,
    }
}

/// A rate limiter shared by all backups.
struct BackupPace {
    rate: Rate,
    next: Mutex<Instant>,
}

impl BackupPace {
    async fn spend(&self, cache: &Parking, bytes: usize) {
        let turn = {
            let mut next = self.next.lock();
            let turn = clock::now().max(*next);
            *next = turn
                + Duration::from_secs_f64(
                    bytes as f64 / cache.shared.pace.yielding(self.rate).max(1) as f64,
                );
            turn
        };
        time::sleep_until(turn.into()).await;
    }
}
