//! Frees space for the batch that opens the log of a full store.
//!
//! A proxy cannot serve until that batch is written, so values are evicted as a last resort.

use std::time::{Duration, Instant};

use infinicache_host::{clock, hash::HashMap};
use tokio::time;
use tracing::{error, warn};

use crate::{
    batch::IndexEntry,
    blob::{BLOBS, Blob},
    bucket::Bucket,
    compaction,
    error::StoreError,
    log::Log,
    replay::LogReplay,
};

/// The number of values and bytes evicted without delay. A volume needs much less for one batch,
/// unless another process takes the space or the store updates its usage late.
const PROMPT_VALUES: usize = 31;
const PROMPT_BYTES: u64 = 1 << 20;

/// The interval at which an eighth of the values is evicted after that. MinIO updates its usage
/// about once a minute.
const SLOW_INTERVAL: Duration = Duration::from_secs(120);

/// How often the batch is retried meanwhile.
const RETRY: Duration = Duration::from_secs(2);

/// Returns the rank of the value with a key. Lower ranks are evicted first, and `None` never is.
pub type Ranking<'a> = &'a (dyn Fn(&[u8]) -> Option<u8> + Sync);

/// The progress of freeing space to open one log.
pub(crate) struct Reclaimer<'a> {
    rank: Ranking<'a>,
    has_deleted_garbage: bool,
    evicted: usize,
    evicted_bytes: u64,
    next_eviction: Option<Instant>,
}

impl<'a> Reclaimer<'a> {
    pub(crate) fn new(rank: Ranking<'a>) -> Self {
        Self {
            rank,
            has_deleted_garbage: false,
            evicted: 0,
            evicted_bytes: 0,
            next_eviction: None,
        }
    }

    /// Returns whether blobs that the log names may have been deleted.
    pub(crate) fn has_deleted_blobs(&self) -> bool {
        self.has_deleted_garbage
    }

    /// Frees some space by the cheapest remaining method, or waits briefly.
    pub(crate) async fn step(&mut self, log: &Log, replay: &LogReplay) -> Result<(), StoreError> {
        let bucket = &*log.bucket;
        if log.reserve.release(bucket).await? {
            return Ok(());
        }
        if self.next_eviction.is_some_and(|at| clock::now() < at) {
            time::sleep(RETRY).await;
            return Ok(());
        }
        // An incomplete index would make live blobs look like garbage.
        replay.confirm(bucket).await?;
        let mut blobs = list_blobs(bucket).await?;
        let now_ms = replay.index.time_ms.max(clock::unix_ms());
        let is_live = |it: &IndexEntry| it.expiry.at_ms == 0 || it.expiry.at_ms > now_ms;
        let mut live = Vec::from_iter(&replay.index.entries);
        live.retain(|(_, it)| is_live(it) && blobs.remove(&it.blob.id()).is_some());
        if self.has_deleted_garbage {
            let ranked = live
                .into_iter()
                .filter_map(|(key, it)| Some(((self.rank)(key)?, it)));
            return self.evict_cheapest(bucket, ranked.collect()).await;
        }
        self.has_deleted_garbage = true;
        bucket.delete_unfinished_blobs(u64::MAX).await?;
        if replay.checkpoint > 0 {
            compaction::sweep(bucket).await?;
        }
        bucket.delete(blobs.into_values().collect()).await
    }

    async fn evict_cheapest(
        &mut self,
        bucket: &dyn Bucket,
        mut live: Vec<(u8, &IndexEntry)>,
    ) -> Result<(), StoreError> {
        let is_prompt = self.evicted < PROMPT_VALUES && self.evicted_bytes < PROMPT_BYTES;
        let is_due = self.next_eviction.take().is_some();
        if live.is_empty() || !is_prompt && !is_due {
            error!(
                event = "store_too_full_to_open",
                values = live.len(),
                "the backing store is too full to open its log: free some space. \
                 Until then, the proxy keeps evicting stored values, except those with evict=never"
            );
            self.next_eviction = Some(clock::now() + SLOW_INTERVAL);
            return Ok(());
        }
        live.sort_unstable_by_key(|(rank, it)| (*rank, it.version));
        live.truncate(if is_prompt {
            self.evicted + 1
        } else {
            live.len().div_ceil(8)
        });
        let (values, bytes) = (
            live.len(),
            live.iter().map(|(_, it)| it.blob.size).sum::<u64>(),
        );
        warn!(
            event = "store_evicted_to_open",
            values,
            bytes,
            "the backing store is full; evicting copies or the oldest values to open its log"
        );
        self.evicted += values;
        self.evicted_bytes += bytes;
        let names = live.iter().map(|(_, it)| it.blob.name());
        bucket.delete(names.collect()).await
    }
}

/// Returns the name of each blob in the store, by its term and sequence.
pub(crate) async fn list_blobs(
    bucket: &dyn Bucket,
) -> Result<HashMap<(u64, u64), String>, StoreError> {
    let listed = bucket.list(BLOBS).await?.into_iter();
    Ok(listed
        .filter_map(|(name, _)| Some((Blob::parse(&name)?, format!("{BLOBS}/{name}"))))
        .collect())
}
