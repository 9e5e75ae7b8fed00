//! Replay: the latest checkpoint, and the batches after it, give the index.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_host::{fail_point, hash::HashMap, task};
use infinicache_wire::Version;

use crate::{
    batch::{self, IndexEntry, LogRecord},
    bucket::Bucket,
    error::TierError,
};

pub(crate) const LOG: &str = "log";
pub(crate) const CHECKPOINTS: &str = "checkpoints";

/// Batches that are asked for at once.
const READ_AHEAD: usize = 16;

/// What a log comes to.
#[derive(Debug, Default)]
pub struct Index {
    /// The values in the store, by key.
    pub entries: HashMap<Bytes, IndexEntry>,
    /// The latest version that was withdrawn.
    pub withdrawn: Version,
    /// The latest time of a batch, in milliseconds since 1970 by the clock of the pool.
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

    /// The one batch that comes to the same.
    pub(crate) fn into_checkpoint(self) -> Bytes {
        let withdrawn = LogRecord::Withdraw(Bytes::new(), self.withdrawn);
        let entries = self
            .entries
            .into_iter()
            .map(|(key, entry)| LogRecord::Put(key, entry));
        batch::encode(0, self.time_ms, [withdrawn].into_iter().chain(entries))
    }
}

/// A log as far as it was read.
#[derive(Debug)]
pub(crate) struct LogReplay {
    pub(crate) index: Index,
    /// The number of the checkpoint that it began with; 0 if there was none.
    pub(crate) checkpoint: u64,
    /// That of the last batch.
    pub(crate) last: u64,
}

impl LogReplay {
    /// Reads up to the batch `until`, or to the first that is absent. That may be one that was swept:
    /// the result counts after [`Self::confirm`].
    pub(crate) async fn read(bucket: &dyn Bucket, until: u64) -> Result<Self, TierError> {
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
                Err(TierError::Gone) if number > checkpoint => break,
                batch => batch?,
            };
            let applied = task::spawn_blocking(|| index.apply(batch)).await;
            index = applied
                .map_err(TierError::unavailable)?
                .ok_or(TierError::Corrupt(name))?;
            last = number;
        }
        Ok(Self {
            index,
            checkpoint,
            last,
        })
    }

    /// Makes sure that nothing was swept that it has read, or found absent: a sweep follows a checkpoint.
    pub(crate) async fn confirm(&self, bucket: &dyn Bucket) -> Result<(), TierError> {
        if fail_point("replay_confirmed") || latest(bucket, CHECKPOINTS).await? == self.checkpoint {
            return Ok(());
        }
        Err(TierError::Unavailable(
            "the log was compacted while it was read".into(),
        ))
    }
}

pub(crate) fn name(folder: &str, number: u64) -> String {
    format!("{folder}/{number:020}")
}

/// The numbers in a folder, each with the length of its object.
pub(crate) async fn numbers(
    bucket: &dyn Bucket,
    folder: &str,
) -> Result<Vec<(u64, u64)>, TierError> {
    let found = bucket.list(folder).await?.into_iter();
    Ok(found
        .filter_map(|(name, length)| Some((name.parse().ok()?, length)))
        .collect())
}

/// The highest of them; 0 if there is none.
pub(crate) async fn latest(bucket: &dyn Bucket, folder: &str) -> Result<u64, TierError> {
    Ok(numbers(bucket, folder)
        .await?
        .into_iter()
        .max()
        .map_or(0, |(number, _)| number))
}
