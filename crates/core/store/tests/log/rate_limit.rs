//! Tests of a store that allows one write per second to a name, as GCS and R2 do.

use std::{
    collections::HashMap,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use infinicache_store::{BlobParts, Bucket, Log, LogWriter, Provider, StoreError, StoreMetrics};
use tokio::time::{self, Instant};

#[derive(Debug)]
struct Limited {
    objects: Provider,
    written: Mutex<HashMap<String, Instant>>,
}

#[async_trait]
impl Bucket for Limited {
    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.objects.get(name, range).await
    }

    async fn create(&self, name: &str, pieces: Vec<Bytes>) -> Result<bool, StoreError> {
        let now = Instant::now();
        // Rejected attempts count too.
        let last = self.written.lock().unwrap().insert(name.to_owned(), now);
        if last.is_some_and(|last| now < last + Duration::from_secs(1)) {
            return Err(StoreError::Unavailable("429 Too Many Requests".into()));
        }
        self.objects.create(name, pieces).await
    }

    async fn put_parts(&self, name: &str, parts: BlobParts<'_>) -> Result<(), StoreError> {
        self.objects.put_parts(name, parts).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.objects.list(folder).await
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        self.objects.delete(names).await
    }
}

#[tokio::test(start_paused = true)]
async fn log_opens_with_one_batch_despite_rate_limit() {
    let store = Arc::new(Limited {
        objects: Provider::in_memory(),
        written: Mutex::default(),
    });
    let log = Log::new(store.clone(), &StoreMetrics::default());
    let opening = time::timeout(Duration::from_secs(60), LogWriter::open(&log, &|_| Some(0)));
    opening.await.expect("the log opens in time").unwrap();
    assert_eq!(store.list("log").await.unwrap().len(), 1);
}
