//! Tests of a store that runs out of space.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream;
use infinicache_store::{
    Backup, BlobParts, Bucket, Index, Log, LogWriter, Provider, StoreError, StoreMetrics,
};
use infinicache_wire::{Version, inventory::Expiry};
use tokio::{task::JoinHandle, time::sleep};

use super::A_WHILE;

const BLOCK: u64 = 4096;

/// A store of limited size, in which each object takes whole blocks.
#[derive(Debug)]
struct Volume {
    objects: Provider,
    capacity: AtomicU64,
}

impl Volume {
    fn new(capacity: u64) -> Arc<Self> {
        Arc::new(Self {
            objects: Provider::in_memory(),
            capacity: capacity.into(),
        })
    }

    async fn used(&self) -> u64 {
        let mut used = 0;
        for folder in ["blobs", "checkpoints", "log", "reserve"] {
            let objects = self.objects.list(folder).await.unwrap().into_iter();
            used += objects.map(|it| it.1.next_multiple_of(BLOCK)).sum::<u64>();
        }
        used
    }

    async fn count(&self, folder: &str) -> usize {
        self.objects.list(folder).await.unwrap().len()
    }

    /// Simulates a store filled by a release that has no reserve, leaving no free block.
    async fn fill_without_reserve(&self) {
        let pieces = self.objects.list("reserve").await.unwrap().into_iter();
        let names = pieces.map(|(name, _)| format!("reserve/{name}"));
        self.objects.delete(names.collect()).await.unwrap();
        self.capacity.store(self.used().await, Relaxed);
    }
}

#[async_trait]
impl Bucket for Volume {
    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.objects.get(name, range).await
    }

    async fn create(&self, name: &str, pieces: Vec<Bytes>) -> Result<bool, StoreError> {
        let size: u64 = pieces.iter().map(|it| it.len() as u64).sum();
        if self.used().await + size > self.capacity.load(Relaxed) {
            return Err(StoreError::Full("no space".into()));
        }
        self.objects.create(name, pieces).await
    }

    async fn put_parts(&self, _: &str, _: BlobParts<'_>) -> Result<(), StoreError> {
        unreachable!("all values are small")
    }

    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.objects.list(folder).await
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        self.objects.delete(names).await
    }
}

async fn open(volume: &Arc<Volume>) -> (Arc<Log>, Index, JoinHandle<()>) {
    let log = Log::new(volume.clone(), &StoreMetrics::default());
    let (writer, index) = LogWriter::open(&log, &|_| Some(0)).await.unwrap();
    let writing = tokio::spawn(writer.run(256, || 77));
    sleep(A_WHILE).await;
    (log, index, writing)
}

fn version(key: u8) -> Version {
    let (epoch, counter) = (1, key.into());
    Version { epoch, counter }
}

/// Backs up `count` values of `size` bytes under the keys 0, 1 and so on, until one does not fit.
async fn back_up(log: &Arc<Log>, count: u8, size: u64) -> Vec<Backup> {
    let mut backups = Vec::new();
    for key in 0..count {
        let backup = Backup::begin(log, size).unwrap();
        let value = stream::iter([Ok(vec![key; size as usize].into())]);
        if !log.admits(size) || backup.write(value).await.is_err() {
            break;
        }
        backup.record(&[key], version(key), Expiry::default());
        assert!(backup.until_durable().await);
        backups.push(backup);
    }
    backups
}

fn keys(index: &Index) -> Vec<u8> {
    let mut keys: Vec<u8> = index.entries.keys().map(|it| it[0]).collect();
    keys.sort_unstable();
    keys
}

#[tokio::test(start_paused = true)]
async fn full_store_accepts_withdrawals_then_backups() {
    let volume = Volume::new(600 << 10);
    let (log, ..) = open(&volume).await;
    let backups = back_up(&log, 100, 1_000).await;
    assert!(log.is_full() && !log.admits(1_000));
    for (key, backup) in (0..).zip(backups) {
        backup.withdraw(&[key], version(key));
        log.until_settled(&[key]).await.unwrap();
    }
    sleep(A_WHILE).await;
    assert_eq!(volume.count("blobs").await, 0);
    assert_eq!(back_up(&log, 2, 1_000).await.len(), 2);
    assert!(!log.is_full());
    assert_eq!(keys(&open(&volume).await.1), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn expiry_changes_never_exhaust_the_reserve() {
    let volume = Volume::new(u64::MAX);
    let (log, ..) = open(&volume).await;
    let backups = back_up(&log, 2, 1_000).await;
    volume.capacity.store(volume.used().await, Relaxed);
    // Their batches take more than the whole reserve.
    for sequence in 1..=150 {
        let at_ms = u64::MAX;
        backups[0].record(&[0], version(0), Expiry { at_ms, sequence });
        log.until_settled(&[0]).await.unwrap();
        sleep(A_WHILE / 1_000).await;
    }
    let (_, index, _) = open(&volume).await;
    assert_eq!(keys(&index), [0, 1]);
    assert_eq!(index.entries[&[0][..]].expiry.sequence, 150);
}

#[tokio::test(start_paused = true)]
async fn withdrawal_holds_if_others_take_freed_space() {
    let volume = Volume::new(u64::MAX);
    let (log, _, writing) = open(&volume).await;
    let backups = back_up(&log, 3, 0).await;
    volume.capacity.store(0, Relaxed);
    for key in [0, 1] {
        backups[usize::from(key)].withdraw(&[key], version(key));
        log.until_all_settled().await.unwrap();
        sleep(A_WHILE).await;
        assert!(log.is_full() && !log.is_stalled());
    }
    writing.abort();
    volume.capacity.store(u64::MAX, Relaxed);
    // The second writer finds a complete reserve, and relies on the log.
    for _ in 0..2 {
        let (_, index, _) = open(&volume).await;
        assert_eq!((keys(&index), index.withdrawn), (vec![2], version(1)));
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_expiry_change_is_settled_by_withdrawal() {
    let volume = Volume::new(u64::MAX);
    let (log, ..) = open(&volume).await;
    let backup = back_up(&log, 1, 1).await.remove(0);
    volume.capacity.store(0, Relaxed);
    backup.record(&[0], version(0), Expiry::default());
    assert_eq!(log.blocked_keys().await, [&[0][..]]);
    let error = log.until_settled(&[0]).await.unwrap_err().to_string();
    assert!(error.contains("the backing store is full"), "{error}");
    backup.withdraw(&[0], version(0));
    log.until_settled(&[0]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn fenced_writer_of_full_store_settles_nothing() {
    let volume = Volume::new(u64::MAX);
    let (fenced, _, writing) = open(&volume).await;
    let backup = back_up(&fenced, 1, 1).await.remove(0);
    let next = Log::new(volume.clone(), &StoreMetrics::default());
    LogWriter::open(&next, &|_| Some(0)).await.unwrap();
    volume.capacity.store(0, Relaxed);
    backup.withdraw(&[0], version(0));
    writing.await.unwrap();
    assert!(!fenced.is_settled(&[0]));
    assert_eq!(volume.count("blobs").await, 1);
}

#[tokio::test(start_paused = true)]
async fn open_without_reserve_deletes_garbage_or_oldest_value() {
    for (has_garbage, left) in [(true, vec![0, 1, 2]), (false, vec![1, 2])] {
        let volume = Volume::new(u64::MAX);
        let (log, _, writing) = open(&volume).await;
        back_up(&log, 3, 1_000).await;
        writing.abort();
        if has_garbage {
            volume.create("blobs/1-99", vec!["x".into()]).await.unwrap();
        }
        volume.fill_without_reserve().await;
        assert_eq!(keys(&open(&volume).await.1), left);
    }
}

#[tokio::test(start_paused = true)]
async fn open_evicts_lowest_rank_and_spares_kept_values() {
    let volume = Volume::new(u64::MAX);
    let (log, _, writing) = open(&volume).await;
    back_up(&log, 3, 1_000).await;
    writing.abort();
    volume.fill_without_reserve().await;
    let log = Log::new(volume.clone(), &StoreMetrics::default());
    let rank = |key: &[u8]| [None, Some(1), Some(0)][usize::from(key[0])];
    let (_, index) = LogWriter::open(&log, &rank).await.unwrap();
    assert_eq!(keys(&index), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn open_limits_eviction_that_frees_no_space() {
    let volume = Volume::new(u64::MAX);
    let (log, _, writing) = open(&volume).await;
    back_up(&log, 4, 1 << 20).await;
    writing.abort();
    volume.capacity.store(0, Relaxed);
    let space_returns = async {
        sleep(10 * A_WHILE).await;
        volume.capacity.store(u64::MAX, Relaxed);
    };
    let ((_, index, _), ()) = tokio::join!(open(&volume), space_returns);
    assert_eq!(keys(&index), [1, 2, 3]);
}
