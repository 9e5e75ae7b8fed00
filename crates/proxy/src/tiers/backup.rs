//! Backups: values are copied from the nodes to the backing store, some at a time.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_engine::Pool;
use infinicache_host::{clock, stall_point, task};
use infinicache_tiers::{Backup, ExternalCopy, Log, PART};
use infinicache_wire::WriteId;
use tokio::{sync::Semaphore, task::JoinSet, time};
use tracing::{Instrument, debug_span, warn};

use crate::{
    cache::{Cache, value_reader::ValueReader},
    metadata::catalog::Object,
};

/// Backups of short values that run at once.
const PARALLEL: u64 = 32;

/// How long a backup that failed keeps its place, and others from failing.
const PAUSE: Duration = Duration::from_secs(2);

/// The backups that are under way. They end when this is dropped.
pub(super) struct Backups {
    cache: Cache,
    log: Arc<Log>,
    pace: Arc<Pace>,
    /// Bytes of the budget that they may hold, and those that they do not.
    share: u64,
    unused: Arc<Semaphore>,
    under_way: BTreeSet<WriteId>,
    tasks: JoinSet<WriteId>,
}

impl Backups {
    pub(super) fn new(cache: &Cache, log: &Arc<Log>, bytes_per_second: u64) -> Self {
        let share = (cache.budget().capacity() as u64 / 8).clamp(PART, PARALLEL * PART);
        Self {
            cache: cache.clone(),
            log: log.clone(),
            pace: Arc::new(Pace {
                bytes_per_second,
                next: Mutex::new(clock::now()),
            }),
            share,
            unused: Arc::new(Semaphore::new(share as usize)),
            under_way: BTreeSet::new(),
            tasks: JoinSet::new(),
        }
    }

    pub(super) fn is_under_way(&mut self, write: WriteId) -> bool {
        while let Some(Ok(ended)) = self.tasks.try_join_next() {
            self.under_way.remove(&ended);
        }
        self.under_way.contains(&write)
    }

    /// Waits until there is room for one more, of `size` bytes, and begins it.
    pub(super) async fn begin(&mut self, object: &Weak<Object>, size: u64) {
        let held = size.clamp(self.share / PARALLEL, PART) as u32;
        let room = self.unused.clone().acquire_many_owned(held).await;
        let object = object
            .upgrade()
            .filter(|it| !it.is_dead() && it.residence.copy().is_none());
        let Some(object) = object else { return };
        let Some(backup) = Backup::begin(&self.log, size) else {
            return;
        };
        let (cache, pace, write) = (self.cache.clone(), self.pace.clone(), object.write());
        self.under_way.insert(write);
        let work = async move {
            if let Err(error) = back_up(&cache, &object, backup, &pace).await
                && !object.is_dead()
            {
                warn!(
                    ?object,
                    error = format!("{error:#}"),
                    "object is not backed up yet"
                );
                drop(object);
                time::sleep(PAUSE).await;
            }
            drop(room);
            write
        };
        self.tasks.spawn(task::scoped(
            work.instrument(debug_span!("backup", %write, size)),
        ));
    }
}

async fn back_up(
    cache: &Cache,
    object: &Arc<Object>,
    backup: Backup,
    pace: &Pace,
) -> anyhow::Result<()> {
    let reader = ValueReader::new(cache, object, 0..object.size())?;
    // A value that cannot be read ends early: that is no failure of the store.
    let stripes = stream::unfold(reader, |mut reader| async move {
        let pieces = reader.next().await.ok()?.filter(|_| !object.is_dead())?;
        pace.spend(pieces.iter().map(Bytes::len).sum()).await;
        Some((stream::iter(pieces), reader))
    });
    backup.write(stripes.flatten().map(Ok).boxed()).await?;

    stall_point("record_backup").await;
    let (key, metadata) = (object.key(), cache.metadata());
    let _lock = metadata.key_locks.lock(key).await;
    // Once this one is parked, nothing on the nodes covers earlier values.
    cache.deletes().until_done(key).await?;
    metadata.catalog.while_current(object, || {
        backup.record(key, object.version(), object.expiration().entry());
        object
            .residence
            .set_copy(Arc::new(ExternalCopy::Backup(backup)));
    });
    Ok(())
}

/// Spreads the bytes of all backups over time.
struct Pace {
    bytes_per_second: u64,
    next: Mutex<Instant>,
}

impl Pace {
    async fn spend(&self, bytes: usize) {
        let turn = {
            let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
            let turn = clock::now().max(*next);
            *next =
                turn + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second.max(1) as f64);
            turn
        };
        time::sleep_until(turn.into()).await;
    }
}
