//! Rebuilds the index from the latest checkpoint and the batches after it.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_host::{fail_point, hash::HashMap, task};
use infinicache_wire::Version;

use crate::{
    batch::{self, IndexEntry, LogRecord},
    bucket::Bucket,
    error::StoreError,
};

pub(crate) const LOG: &str = "log";
pub(crate) const CHECKPOINTS: &str = "checkpoints";

/// The number of batches read concurrently.
const READ_AHEAD: usize = 16;

/// The state that results from replaying a log.
#[derive(Debug, Default)]
pub struct Index {
    /// The values in the store, by key.
    pub entries: HashMap<Bytes, IndexEntry>,
    /// The latest version that was withdrawn.
    pub withdrawn: Version,
    /// The latest time of any batch, in Unix milliseconds on the pool's clock.
    pub time_ms: u64,
}

impl Index {
    fn apply(mut self, batch: Bytes) -> Option<Self> {
        let time_ms = batch::decode(batch, |record| match record {
            LogRecord::Put(key, entry) => drop(self.entries.insert(key, entry)),
            LogRecord::Withdraw(key, version) => {
                self.entries.remove(&key);
                self.withdrawn = self.withdrawn.max(version);
            }
        })?;
        self.time_ms = self.time_ms.max(time_ms);
        Some(self)
    }

    /// Encodes the index as a single equivalent batch.
    pub(crate) fn into_checkpoint(self) -> Bytes {
        let withdrawn = LogRecord::Withdraw(Bytes::new(), self.withdrawn);
        let entries = self
            .entries
            .into_iter()
            .map(|(key, entry)| LogRecord::Put(key, entry));
        batch::encode(0, self.time_ms, [withdrawn].into_iter().chain(entries))
    }
}

/// The result of reading a log.
#[derive(Debug)]
pub(crate) struct LogReplay {
    pub(crate) index: Index,
    /// The number of the checkpoint that the replay started from, or 0 if there was none.
    pub(crate) checkpoint: u64,
    /// The number of the last batch read.
    pub(crate) last: u64,
}

impl LogReplay {
    /// Reads up to batch `until` or the first missing one. A batch may be missing because it was
    /// just swept, so the result is valid only after [`Self::confirm`].
    pub(crate) async fn read(bucket: &dyn Bucket, until: u64) -> Result<Self, StoreError> {
        let checkpoint = latest(bucket, CHECKPOINTS).await?;
        let first = (checkpoint > 0).then_some((CHECKPOINTS, checkpoint));
        let names = first
            .into_iter()
            .chain((checkpoint + 1..=until).map(|it| (LOG, it)));
        let get = |(folder, number)| async move {
            let name = name(folder, number);
            (bucket.get(&name, None).await, name, number)
        };
        let mut batches = stream::iter(names).map(get).buffered(READ_AHEAD).boxed();
        let (mut index, mut last) = (Index::default(), 0);
        while let Some((batch, name, number)) = batches.next().await {
            let batch = match batch {
                Err(StoreError::Gone) if number > checkpoint => break,
                batch => batch?,
            };
            let applied = task::spawn_blocking(|| index.apply(batch)).await;
            index = applied
                .map_err(StoreError::unavailable)?
                .ok_or(StoreError::Corrupt(name))?;
            last = number;
        }
        Ok(Self {
            index,
            checkpoint,
            last,
        })
    }

    /// Checks that there is no newer checkpoint, and thus that no sweep interfered with the read.
    pub(crate) async fn confirm(&self, bucket: &dyn Bucket) -> Result<(), StoreError> {
        if fail_point("replay_confirmed") || latest(bucket, CHECKPOINTS).await? == self.checkpoint {
            return Ok(());
        }
        Err(StoreError::Unavailable(
            "the log was compacted while it was being read".into(),
        ))
    }
}

pub(crate) fn name(folder: &str, number: u64) -> String {
    format!("{folder}/{number:020}")
}

/// Lists the numbered objects in a directory, each with its length.
pub(crate) async fn numbers(
    bucket: &dyn Bucket,
    folder: &str,
) -> Result<Vec<(u64, u64)>, StoreError> {
    let found = bucket.list(folder).await?.into_iter();
    Ok(found
        .filter_map(|(name, length)| Some((name.parse().ok()?, length)))
        .collect())
}

/// Returns the highest object number in a directory, or 0 if there is none.
pub(crate) async fn latest(bucket: &dyn Bucket, folder: &str) -> Result<u64, StoreError> {
    Ok(numbers(bucket, folder)
        .await?
        .into_iter()
        .max()
        .map_or(0, |(number, _)| number))
}
