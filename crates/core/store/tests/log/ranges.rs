//! Tests of reading a range of a stored value.

use std::{
    ops::Range,
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_store::{
    Backup, BlobParts, Bucket, Log, LogWriter, Pieces, Provider, StoreError, StoreMetrics,
};

/// The number of bytes after which each connection breaks.
const CUT: usize = 1_500_000;

/// A store that breaks connections, and records where each range starts.
#[derive(Debug)]
struct Dropping(Provider, Mutex<Vec<u64>>);

#[async_trait]
impl Bucket for Dropping {
    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.0.get(name, range).await
    }

    async fn stream(&self, name: &str, range: Range<u64>) -> Result<Pieces, StoreError> {
        self.1.lock().unwrap().push(range.start);
        let mut bytes = self.0.get(name, Some(range)).await?;
        bytes.truncate(CUT);
        Ok(stream::iter([Ok(bytes), Err(StoreError::Unavailable("reset".into()))]).boxed())
    }

    async fn create(&self, name: &str, pieces: Vec<Bytes>) -> Result<bool, StoreError> {
        self.0.create(name, pieces).await
    }

    async fn put_parts(&self, name: &str, parts: BlobParts<'_>) -> Result<(), StoreError> {
        self.0.put_parts(name, parts).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.0.list(folder).await
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        self.0.delete(names).await
    }
}

#[tokio::test(start_paused = true)]
async fn range_takes_one_request_and_resumes_at_the_next_byte() {
    let bucket = Arc::new(Dropping(Provider::in_memory(), Mutex::default()));
    let log = Log::new(bucket.clone(), &StoreMetrics::default());
    let (writer, _) = LogWriter::open(&log, &|_| Some(0)).await.unwrap();
    drop(writer.run(256, || 0));
    let value: Bytes = (0..3_500_000u32).map(|at| (at % 251) as u8).collect();
    let backup = Backup::begin(&log, value.len() as u64).unwrap();
    backup
        .write(stream::iter([Ok(value.clone())]))
        .await
        .unwrap();

    let (mut reader, mut read) = (backup.read_range(1_100_000..u64::MAX), Vec::new());
    while let Some(bytes) = reader.next().await.unwrap() {
        read.extend_from_slice(&bytes);
    }
    assert!(read == value[1_100_000..]);
    let second_block = (1 << 20) + 8;
    assert_eq!(
        *bucket.1.lock().unwrap(),
        [second_block, second_block + CUT as u64]
    );
}
