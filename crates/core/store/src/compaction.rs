//! Replaces log batches with checkpoints, and deletes unreferenced blobs.

use std::time::Duration;

use infinicache_host::{fail_point, stall_point, task, watch};
use tokio::time;
use tracing::{debug, warn};

use crate::{
    batch::OPENING_LEN,
    blob::{BLOBS, Blob},
    bucket::Bucket,
    error::{FailureStreak, StoreError},
    log::Log,
    replay::{CHECKPOINTS, LOG, LogReplay, name, numbers},
};

/// How often garbage is deleted.
const TICK: Duration = Duration::from_secs(1);

/// Checkpoints cost a record per value, so the interval is at least one batch per this many values.
const OBJECTS_PER_BATCH: u64 = 256;

/// The checkpoint interval in batches while the log is using the reserve.
const EVERY_WHEN_FULL: u64 = 3;

/// The pause after a checkpoint did not fit.
const FULL_PAUSE: Duration = Duration::from_secs(5);

/// Writes a checkpoint whenever the `last` batch is at least `every` beyond the `latest` one.
pub(crate) async fn compact(
    log: &Log,
    mut latest: u64,
    every: u64,
    mut last: watch::Receiver<u64>,
) {
    let mut failures = FailureStreak::default();
    loop {
        let number = last.borrow_and_update();
        let every = if log.reserve.is_short() {
            every.min(EVERY_WHEN_FULL)
        } else {
            every
        };
        if number < latest + every.max(log.usage().objects / OBJECTS_PER_BATCH) {
            if last.changed().await.is_err() {
                return;
            }
            continue;
        }
        match checkpoint(log, number).await {
            Ok(()) => (latest, failures) = (number, FailureStreak::default()),
            // Only a new batch can make the checkpoint smaller, or more urgent.
            Err(StoreError::Full(_)) => drop(tokio::join!(time::sleep(FULL_PAUSE), last.changed())),
            Err(error) => failures.back_off("write a checkpoint", &error).await,
        }
    }
}

/// Writes a checkpoint. It is built from the stored log, so even a fenced writer's is correct.
async fn checkpoint(log: &Log, number: u64) -> Result<(), StoreError> {
    let bucket = &*log.bucket;
    let replay = LogReplay::read(bucket, number).await?;
    replay.confirm(bucket).await?;
    if replay.last < number {
        return Err(StoreError::Corrupt(name(LOG, replay.last + 1)));
    }
    if replay.checkpoint < number {
        let bytes = task::spawn_blocking(|| replay.index.into_checkpoint()).await;
        stall_point("checkpoint").await;
        let name = name(CHECKPOINTS, number);
        let bytes = bytes.map_err(StoreError::unavailable)?;
        while let Err(error) = bucket.create(&name, vec![bytes.clone()]).await {
            if !matches!(error, StoreError::Full(_)) || !log.reserve.release(bucket).await? {
                return Err(error);
            }
        }
        debug!(number, "checkpoint written");
    }
    sweep(bucket).await
}

/// Deletes the checkpoints and batches that the latest checkpoint covers, except for fences.
pub(crate) async fn sweep(bucket: &dyn Bucket) -> Result<(), StoreError> {
    let mut checkpoints = numbers(bucket, CHECKPOINTS).await?;
    checkpoints.sort_unstable();
    let (latest, _) = checkpoints.pop().ok_or(StoreError::Gone)?;
    let mut batches = numbers(bucket, LOG).await?;
    batches.retain(|&(number, length)| {
        number <= latest && (length != OPENING_LEN || fail_point("fences_stay"))
    });
    stall_point("sweep").await;
    let checkpoints = checkpoints
        .into_iter()
        .map(|(number, _)| name(CHECKPOINTS, number));
    let batches = batches.into_iter().map(|(number, _)| name(LOG, number));
    bucket.delete(checkpoints.chain(batches).collect()).await
}

/// Deletes the blobs of terms before `term` that are not in `named`, and then keeps deleting the
/// blobs that `log` releases.
pub(crate) async fn collect_garbage(log: &Log, term: u64, mut named: Vec<(u64, u64)>) {
    let mut failures = FailureStreak::default();
    let listed = loop {
        match log.bucket.list(BLOBS).await {
            Ok(listed) => break listed,
            Err(error) => failures.back_off("list blobs", &error).await,
        }
    };
    let orphans = task::spawn_blocking(move || {
        named.sort_unstable();
        let is_orphan = |id: (u64, u64)| id.0 < term && named.binary_search(&id).is_err();
        let orphans = listed
            .iter()
            .filter(|(name, _)| Blob::parse(name).is_some_and(is_orphan));
        orphans.map(|(name, _)| format!("{BLOBS}/{name}")).collect()
    });
    if let Err(error) = log.bucket.delete_unfinished_blobs(term).await {
        warn!(%error, "failed to delete unfinished blobs");
    }
    let mut garbage: Vec<String> = orphans.await.unwrap_or_default();
    loop {
        for some in garbage.chunks(1_000) {
            let mut failures = FailureStreak::default();
            while let Err(error) = log.bucket.delete(some.to_vec()).await {
                failures.back_off("delete blobs", &error).await;
            }
            log.reserve.record_freed();
        }
        time::sleep(TICK).await;
        garbage = log.take_garbage().into_iter().map(Blob::name).collect();
    }
}
