//! A simulated backing store. Requests can be delayed, fail, lose their responses, or take effect
//! after their sender has timed out or exited.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_host::simulation::{Process, range};
use infinicache_store::{
    BlobParts, Bucket, StoreError,
    batch::{self, IndexEntry, LogRecord},
};
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::{draw::chance, history::Millis, log::Log};

/// Timeout of a request to the store.
const DEADLINE: Duration = Duration::from_secs(2);

/// An object store that outlives all proxies. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedBucket {
    process: Process,
    log: Log,
    state: Arc<Mutex<BucketState>>,
}

#[derive(Debug, Default)]
pub(crate) struct BucketState {
    objects: BTreeMap<String, Bytes>,
    /// Probability of each kind of request fault, in percent.
    pub(crate) faults: u64,
    /// Maximum number of objects, if limited.
    capacity: Option<usize>,
    /// True if the store was ever full. Only then may a blob be deleted while the log refers to it.
    was_full: bool,
}

impl BucketState {
    /// Limits the capacity to `more` objects above the current count. If `more` is negative, that
    /// many deletes free no space.
    pub(crate) fn fill(&mut self, more: isize) {
        self.capacity = Some(self.objects.len().saturating_add_signed(more));
        self.was_full = true;
    }

    /// Removes the capacity limit.
    pub(crate) fn enlarge(&mut self) {
        self.capacity = None;
    }

    /// Returns the index that a proxy would get by replaying the log now.
    fn index(&self) -> BTreeMap<Bytes, IndexEntry> {
        let checkpoint = self
            .objects
            .iter()
            .rfind(|(name, _)| name.starts_with("checkpoints/"));
        let number = checkpoint.map_or(0, |(name, _)| {
            name[name.len() - 20..].parse().expect("a number")
        });
        let batches = (number + 1u64..).map_while(|it| self.objects.get(&format!("log/{it:020}")));
        let mut index = BTreeMap::new();
        for bytes in checkpoint
            .map(|(_, bytes)| bytes)
            .into_iter()
            .chain(batches)
        {
            let apply = |record| match record {
                LogRecord::Put(key, entry) => _ = index.insert(key, entry),
                LogRecord::Withdraw(key, _) => _ = index.remove(&key),
            };
            batch::decode(bytes.clone(), apply).expect("a batch");
        }
        index
    }

    fn blob(&self, IndexEntry { blob, .. }: &IndexEntry) -> Option<&Bytes> {
        self.objects
            .get(&format!("blobs/{}-{}", blob.term, blob.sequence))
    }
}

impl SimulatedBucket {
    pub(crate) fn new(faults: u64, log: Log) -> Self {
        let state = BucketState {
            faults,
            ..BucketState::default()
        };
        Self {
            process: Process::new("store".into(), [10, 0, 8, 1].into(), 0),
            log,
            state: Arc::new(state.into()),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, BucketState> {
        self.state.lock().expect("lock is not poisoned")
    }

    /// Returns the ID of a key's stored value, and its expiry in Unix milliseconds.
    pub(crate) fn value(&self, key: &str) -> Option<(u64, Option<u64>)> {
        let state = self.state();
        let entry = state.index().get(key.as_bytes())?.clone();
        let id = u64::from_le_bytes(*state.blob(&entry)?.first_chunk()?);
        Some((id, Some(entry.expiry.at_ms).filter(|at| *at > 0)))
    }

    async fn request<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = self.clone();
        let answering = self.process.spawn(async move {
            store.travel().await?;
            let answer = act(&mut store.state().objects);
            store.travel().await.map(|()| answer)
        });
        match timeout(DEADLINE, answering).await {
            Ok(Ok(Some(answer))) => Ok(answer),
            _ => Err(StoreError::Unavailable("no answer".into())),
        }
    }

    /// Simulates the transit of a request or response. Returns `None` if it is lost.
    async fn travel(&self) -> Option<()> {
        let faults = self.state().faults;
        let longest: Millis = if chance(faults) { 6_000 } else { 20 };
        sleep(Duration::from_millis(range(1, longest))).await;
        (!chance(faults)).then_some(())
    }
}

#[async_trait]
impl Bucket for SimulatedBucket {
    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let name = name.to_owned();
        let bytes = self
            .request(move |objects| objects.get(&name).cloned())
            .await?
            .ok_or(StoreError::Gone)?;
        Ok(range.map_or(bytes.clone(), |it| {
            bytes.slice(it.start as usize..it.end as usize)
        }))
    }

    async fn create(&self, name: &str, pieces: Vec<Bytes>) -> Result<bool, StoreError> {
        // S3 reports a conflict while another request is creating the object, even if that fails.
        let (name, is_contended) = (name.to_owned(), chance(self.state().faults));
        let capacity = self.state().capacity;
        self.request(move |objects| {
            if capacity.is_some_and(|it| objects.len() >= it) {
                return Err(StoreError::Full("no space".into()));
            }
            let is_created = !is_contended && !objects.contains_key(&name);
            debug!(name, is_created, "create");
            objects.extend(is_created.then(|| (name, pieces.concat().into())));
            Ok(is_created)
        })
        .await?
    }

    async fn put_parts(&self, name: &str, parts: BlobParts<'_>) -> Result<(), StoreError> {
        let (name, bytes) = (name.to_owned(), parts.try_concat().await?.concat());
        self.request(move |objects| _ = objects.insert(name, bytes.into()))
            .await
    }

    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, StoreError> {
        let folder = format!("{folder}/");
        let listed = move |(name, bytes): (&String, &Bytes)| {
            Some((name.strip_prefix(&folder)?.to_owned(), bytes.len() as u64))
        };
        self.request(|objects| objects.iter().filter_map(listed).collect())
            .await
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        debug!(?names, "delete");
        let deleted = self
            .request(move |objects| objects.retain(|name, _| !names.contains(name)))
            .await;
        let state = self.state();
        for (key, _) in state
            .index()
            .iter()
            .filter(|(_, entry)| state.blob(entry).is_none() && !state.was_full)
        {
            self.log
                .history()
                .violations
                .push(format!("the log refers to a deleted blob for {key:?}"));
        }
        deleted
    }
}
