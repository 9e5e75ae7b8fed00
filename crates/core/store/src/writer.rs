//! The single writer of a log.
//!
//! A batch is created only if its number does not exist yet. The empty batch with which a writer
//! opens the log therefore fences the previous writer, whose next number is now permanently taken.

use std::{mem, sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_host::{fail_point, random, stall_point, watch};
use tokio::time;
use tracing::{info, warn};

use crate::{
    batch::{self, IndexEntry},
    bucket::Bucket,
    compaction,
    error::{FailureStreak, NO_FENCE, StoreError},
    log::{Log, checkpoint_share},
    reclaim::{Ranking, Reclaimer, list_blobs},
    replay::{Index, LOG, LogReplay, latest, name},
    reserve::{self, Reserve},
};

/// How often an idle writer checks that the store is reachable and that it has not been fenced.
const PROBE: Duration = Duration::from_secs(5);

/// How often a blocked log retries its batch while no client waits.
const BLOCKED_RETRY: Duration = Duration::from_secs(2);

/// The number of retries of the fence check. Their delays add up to at least 4 s.
const FENCE_RETRIES: u32 = 9;

/// The writer that appends the records queued in a [`Log`].
#[derive(Debug)]
pub struct LogWriter {
    log: Arc<Log>,
    id: u64,
    /// The numbers of its opening batch and of the checkpoint before it.
    term: u64,
    checkpoint: u64,
    /// The term and sequence of each blob that the log referenced when it was opened.
    named: Vec<(u64, u64)>,
}

impl LogWriter {
    /// Reads the log and fences its previous writers, retrying until the store responds. If the store is full, it evicts
    /// values by their `rank`.
    ///
    /// # Errors
    ///
    /// Fails if the log is corrupt, or the store does not support conditional writes.
    pub async fn open(log: &Arc<Log>, rank: Ranking<'_>) -> Result<(Self, Index), StoreError> {
        let (mut failures, mut reclaimer) = (FailureStreak::default(), Reclaimer::new(rank));
        loop {
            match Self::try_open(log, &mut reclaimer).await {
                Err(
                    error @ (StoreError::Unavailable(_) | StoreError::Full(_) | StoreError::Gone),
                ) => {
                    failures.back_off("open the log", &error).await;
                }
                result => return result,
            }
        }
    }

    async fn try_open(
        log: &Arc<Log>,
        reclaimer: &mut Reclaimer<'_>,
    ) -> Result<(Self, Index), StoreError> {
        let (bucket, id) = (
            &*log.bucket,
            random::u64().map_err(StoreError::unavailable)?,
        );
        let listed = latest(bucket, LOG).await?;
        let replay = LogReplay::read(bucket, u64::MAX).await?;
        let (term, opening) = (replay.last + 1, batch::encode(id, 0, []));
        if replay.last < listed {
            // A sweep never leaves a gap, and the missing batch may have withdrawn any value.
            replay.confirm(bucket).await?;
            return Err(StoreError::Corrupt(name(LOG, term)));
        }
        stall_point("open_log").await;
        let is_opened = loop {
            match append(bucket, term, &opening).await {
                Err(StoreError::Full(_)) => reclaimer.step(log, &replay).await?,
                result => break result?,
            }
        };
        if !is_opened {
            return Err(StoreError::Unavailable(
                "another proxy is writing to the log".into(),
            ));
        }
        replay.confirm(bucket).await?;
        check_fence(bucket, term, &opening).await?;
        // After the fence: the previous writer acknowledges no later deletion of a blob.
        let was_released = log.reserve.load(bucket).await?;
        while let Err(error) = Reserve::mark_in_use(bucket).await {
            match error {
                StoreError::Full(_) => reclaimer.step(log, &replay).await?,
                error => return Err(error),
            }
        }
        let LogReplay {
            mut index,
            checkpoint,
            ..
        } = replay;
        if (was_released || reclaimer.has_deleted_blobs()) && !fail_point("missing_blobs_withdrawn")
        {
            withdraw_missing(log, &mut index).await?;
        }
        let share =
            |(key, it): (&Bytes, &IndexEntry)| checkpoint_share(key, it.attributes.as_ref());
        log.state().checkpoint_bytes = index.entries.iter().map(share).sum();
        let named = index.entries.values().map(|it| it.blob.id()).collect();
        Ok((
            Self {
                log: log.clone(),
                id,
                term,
                checkpoint,
                named,
            },
            index,
        ))
    }

    /// Marks the log as open. The returned future appends records, compacts every
    /// `checkpoint_every` batches and deletes garbage, until another writer fences this one.
    pub fn run(
        mut self,
        checkpoint_every: u64,
        now_ms: impl Fn() -> u64,
    ) -> impl Future<Output = ()> {
        self.log.term.get_or_init(|| self.term);
        async move {
            let (last, appended) = watch::channel(self.term);
            let (named, log) = (mem::take(&mut self.named), &self.log);
            tokio::select! {
                biased;
                () = self.append_all(last, now_ms) => {}
                () = compaction::compact(log, self.checkpoint, checkpoint_every, appended) => {}
                () = compaction::collect_garbage(log, self.term, named) => {}
                () = maintain_reserve(log) => {}
            }
        }
    }

    async fn append_all(&self, last: watch::Sender<u64>, now_ms: impl Fn() -> u64) {
        for number in self.term + 1.. {
            let records = tokio::select! {
                biased;
                records = self.log.next_batch() => records,
                () = self.until_fenced(number) => return,
            };
            let (count, batch) = (records.len(), batch::encode(self.id, now_ms(), records));
            stall_point("append").await;
            let mut failures = FailureStreak::default();
            loop {
                match append(&*self.log.bucket, number, &batch).await {
                    Ok(true) => break,
                    Ok(false) => return,
                    Err(StoreError::Full(_)) => {
                        if let Err(error) = self.free_space(number).await {
                            failures.back_off("free space for the log", &error).await;
                        }
                    }
                    Err(error) => failures.back_off("append to the log", &error).await,
                }
            }
            stall_point("acknowledge_batch").await;
            self.log.appended(count);
            last.send_replace(number);
        }
    }

    /// Frees space for the batch `number`, or waits briefly if nothing can be deleted.
    async fn free_space(&self, number: u64) -> Result<(), StoreError> {
        let (log, bucket) = (&self.log, &*self.log.bucket);
        if log.reserve.release(bucket).await? {
            return Ok(());
        }
        let withdrawals = log.block();
        if withdrawals.is_empty() {
            log.pause(BLOCKED_RETRY).await;
            return Ok(());
        }
        if !fail_point("blob_deleted_before_reply") {
            let names = withdrawals.iter().map(|it| it.blob.name());
            bucket.delete(names.collect()).await?;
        }
        // Settle the keys only if not fenced: a successor may already have seen the blobs.
        match bucket.get(&name(LOG, number), None).await {
            Err(StoreError::Gone) => log.blobs_deleted(withdrawals.len()),
            taken => drop(taken?),
        }
        Ok(())
    }

    async fn until_fenced(&self, number: u64) {
        loop {
            time::sleep(PROBE).await;
            if self.log.bucket.get(&name(LOG, number), None).await.is_ok() {
                return;
            }
        }
    }
}

/// Keeps the reserve complete while there is space, and logs when there is none. Never returns.
async fn maintain_reserve(log: &Log) {
    let (mut failures, mut was_full) = (FailureStreak::default(), false);
    loop {
        // The next writer takes a complete reserve to mean that every blob in the log exists.
        let may_grow = !log.names_deleted_blobs();
        let adjusted = log
            .reserve
            .adjust(&*log.bucket, log.checkpoint_bytes(), may_grow)
            .await;
        let is_full = log.is_full();
        if is_full && !was_full {
            warn!(
                event = "store_full",
                "the backing store is full; backups are paused until space is freed"
            );
        } else if was_full && !is_full {
            info!(
                event = "store_has_space",
                "the backing store has space again"
            );
        }
        was_full = is_full;
        match adjusted {
            Ok(true) => failures = FailureStreak::default(),
            Ok(false) => time::sleep(reserve::TICK).await,
            Err(error) => failures.back_off("write the reserve", &error).await,
        }
    }
}

/// Removes the values without a blob from `index`, and queues their withdrawals.
async fn withdraw_missing(log: &Log, index: &mut Index) -> Result<(), StoreError> {
    let blobs = list_blobs(&*log.bucket).await?;
    let is_missing = |_: &Bytes, entry: &mut IndexEntry| !blobs.contains_key(&entry.blob.id());
    for (key, entry) in index.entries.extract_if(is_missing) {
        index.withdrawn = index.withdrawn.max(entry.version);
        log.record_missing(key, entry.version);
    }
    Ok(())
}

/// Writes `batch` under `number`. Returns false if another writer's batch has that number.
async fn append(bucket: &dyn Bucket, number: u64, batch: &Bytes) -> Result<bool, StoreError> {
    let name = name(LOG, number);
    let is_created = match bucket.create(&name, vec![batch.clone()]).await {
        // A full store fails before it checks the name.
        Err(full @ StoreError::Full(_)) => {
            return match bucket.get(&name, None).await {
                Err(StoreError::Gone) => Err(full),
                existing => Ok(existing? == batch),
            };
        }
        result => result?,
    };
    Ok(is_created || fail_point("conflicts_are_read") || bucket.get(&name, None).await? == batch)
}

/// Checks that the store refuses to create the opening batch a second time.
///
/// Some stores allow only one write per second to a name, so only this request is retried. Opening
/// the log again would hit the same limit, and leave another batch that is never swept.
async fn check_fence(bucket: &dyn Bucket, term: u64, opening: &Bytes) -> Result<(), StoreError> {
    let mut failures = FailureStreak::default();
    loop {
        match bucket.create(&name(LOG, term), vec![opening.clone()]).await {
            Ok(true) => return Err(NO_FENCE),
            Ok(false) | Err(StoreError::Full(_)) => return Ok(()),
            Err(error @ StoreError::Unavailable(_)) if failures.count < FENCE_RETRIES => {
                failures.back_off("check the log's fence", &error).await;
            }
            Err(error) => return Err(error),
        }
    }
}
