//! Tests of what a log writer recovers from its predecessors.

mod full;
mod ranges;
mod rate_limit;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::stream;
use infinicache_store::{
    Backup, Bucket, Index, Log, LogWriter, Provider, StoreError, StoreMetrics,
};
use infinicache_wire::{Version, inventory::Expiry};
use tokio::{task::JoinHandle, time::sleep};

const VERSION: Version = Version {
    epoch: 1,
    counter: 2,
};

/// Long enough for a writer to finish all its background work.
const A_WHILE: Duration = Duration::from_secs(10);

async fn open(
    bucket: &Arc<Provider>,
    checkpoint_every: u64,
) -> Result<(Arc<Log>, Index, JoinHandle<()>), StoreError> {
    let log = Log::new(bucket.clone(), &StoreMetrics::default());
    let (writer, index) = LogWriter::open(&log, &|_| Some(0)).await?;
    Ok((
        log,
        index,
        tokio::spawn(writer.run(checkpoint_every, || 77)),
    ))
}

async fn back_up(log: &Arc<Log>, key: &str) -> Backup {
    let backup = Backup::begin(log, 1).unwrap();
    backup
        .write(stream::iter([Ok(Bytes::from("v"))]))
        .await
        .unwrap();
    backup.record(key.as_bytes(), VERSION, Expiry::default());
    sleep(A_WHILE).await;
    backup
}

async fn count(bucket: &Provider, folder: &str) -> usize {
    sleep(A_WHILE).await;
    bucket.list(folder).await.unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn checkpoint_is_equivalent_to_its_batches() {
    for (checkpoint_every, batches, checkpoints) in [(100, 4, 0), (1, 1, 1)] {
        let bucket = Arc::new(Provider::in_memory());
        let (log, ..) = open(&bucket, checkpoint_every).await.unwrap();
        back_up(&log, "").await;
        back_up(&log, "gone").await.withdraw(b"gone", VERSION);
        assert_eq!(count(&bucket, "log").await, batches);
        assert_eq!(count(&bucket, "checkpoints").await, checkpoints);
        let (_, index, _) = open(&bucket, 100).await.unwrap();
        assert_eq!(Vec::from_iter(index.entries.keys()), [""]);
        assert_eq!((index.withdrawn, index.time_ms), (VERSION, 77));
    }
}

#[tokio::test(start_paused = true)]
async fn withdrawn_blob_is_kept_while_referenced() {
    let bucket = Arc::new(Provider::in_memory());
    let (log, ..) = open(&bucket, 100).await.unwrap();
    let backup = back_up(&log, "key").await;
    backup.withdraw(b"key", VERSION);
    assert_eq!(count(&bucket, "blobs").await, 1);
    drop(backup);
    assert_eq!(count(&bucket, "blobs").await, 0);
}

#[tokio::test(start_paused = true)]
async fn uploads_of_fenced_writer_are_ignored_and_swept() {
    let bucket = Arc::new(Provider::in_memory());
    let (fenced, _, writing) = open(&bucket, 100).await.unwrap();
    back_up(&fenced, "early").await;
    open(&bucket, 100).await.unwrap();
    writing.await.unwrap();
    assert!(!back_up(&fenced, "late").await.is_durable());
    assert!(fenced.is_stalled());
    let (_, index, _) = open(&bucket, 100).await.unwrap();
    assert_eq!(Vec::from_iter(index.entries.keys()), ["early"]);
    assert_eq!(count(&bucket, "blobs").await, 1);
}

#[tokio::test(start_paused = true)]
async fn log_with_gap_or_corrupt_batch_is_rejected() {
    let (bucket, name) = (Arc::new(Provider::in_memory()), "log/00000000000000000002");
    let (log, ..) = open(&bucket, 100).await.unwrap();
    back_up(&log, "one").await;
    back_up(&log, "two").await;
    let refused = Some(StoreError::Corrupt(name.into()));
    bucket.delete(vec![name.into()]).await.unwrap();
    assert_eq!(open(&bucket, 100).await.err(), refused);
    bucket
        .create(name, vec!["ICL2 is of a later version".into()])
        .await
        .unwrap();
    assert_eq!(open(&bucket, 100).await.err(), refused);
}
