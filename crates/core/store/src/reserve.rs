//! The reserve: files that hold space for the log, and are deleted when the store is full.
//!
//! ```text
//! reserve/in-use   empty; distinguishes a released reserve from a store that never had one
//! reserve/0 ...    pieces of filler bytes
//! ```
//!
//! No backup starts while a piece is missing, so the space of a released piece goes to the log.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_host::{backoff::Backoff, clock};
use parking_lot::{Mutex, MutexGuard};
use twox_hash::XxHash3_64;

use crate::{bucket::Bucket, error::StoreError, replay::numbers};

const FOLDER: &str = "reserve";
const MARKER: &str = "in-use";

/// The number of pieces that every reserve has. Each also reserves an inode.
const BASE_PIECES: u64 = 8;
const SMALLEST_PIECE: u64 = 64 << 10;

/// The size of a checkpoint that the base pieces cover, in addition to batches.
const BASE_CHECKPOINT: u64 = BASE_PIECES * SMALLEST_PIECE / 2;

/// How often missing pieces are written, and how long a released piece is left to the log.
pub(crate) const TICK: Duration = Duration::from_secs(1);

/// The backoff for blobs of a size that the store had no space for.
const BLOB_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));

/// How long the store still counts as full after that, so that the state does not flap.
const FULL_LINGERS: Duration = Duration::from_secs(5);

/// The reserve of a store, and what the proxy knows about its free space.
#[derive(Debug, Default)]
pub(crate) struct Reserve {
    /// Held while a piece is written or deleted.
    changing: tokio::sync::Mutex<()>,
    state: Mutex<ReserveState>,
}

#[derive(Debug, Default)]
struct ReserveState {
    pieces: BTreeSet<u64>,
    /// True if a piece is missing for lack of space.
    is_short: bool,
    released: Option<Instant>,
    refused: Option<RefusedBlob>,
}

/// The smallest blob that the store recently had no space for.
#[derive(Clone, Copy, Debug)]
struct RefusedBlob {
    size: u64,
    retry_at: Instant,
    backoff: Backoff,
}

impl ReserveState {
    fn has_base(&self) -> bool {
        self.pieces.range(..BASE_PIECES).count() as u64 == BASE_PIECES
    }
}

impl Reserve {
    /// Returns whether a blob of `size` bytes may be written now.
    pub(crate) fn admits(&self, size: u64) -> bool {
        let state = self.state();
        let is_refused = |it: RefusedBlob| size >= it.size && clock::now() < it.retry_at;
        state.has_base() && !state.is_short && !state.refused.is_some_and(is_refused)
    }

    /// Returns whether the reserve or a recent blob did not fit.
    pub(crate) fn is_full(&self) -> bool {
        let state = self.state();
        let is_recent = |it: RefusedBlob| clock::now() < it.retry_at + FULL_LINGERS;
        state.is_short || state.refused.is_some_and(is_recent)
    }

    /// Returns whether the log is using the space of released pieces.
    pub(crate) fn is_short(&self) -> bool {
        self.state().is_short
    }

    /// Records the result of writing a blob of `size` bytes.
    pub(crate) fn record_blob(&self, size: u64, result: &Result<(), StoreError>) {
        let (refused, now) = (&mut self.state().refused, clock::now());
        match (result, refused.as_mut()) {
            (Ok(()), Some(it)) if size >= it.size => *refused = None,
            // Concurrent uploads fail together, and count as one failure.
            (Err(StoreError::Full(_)), Some(it)) if now < it.retry_at => {
                it.size = it.size.min(size);
            }
            (Err(StoreError::Full(_)), before) => {
                let mut backoff = before.map_or(BLOB_RETRY, |it| it.backoff);
                *refused = Some(RefusedBlob {
                    size,
                    retry_at: now + backoff.next_delay(),
                    backoff,
                });
            }
            _ => {}
        }
    }

    /// Lets refused blobs be retried immediately, because others were deleted.
    pub(crate) fn record_freed(&self) {
        if let Some(refused) = &mut self.state().refused {
            refused.retry_at = refused.retry_at.min(clock::now());
        }
    }

    /// Lists the pieces. Returns whether a prior writer may have deleted blobs that the log still
    /// names: it does so only after it has released the reserve.
    pub(crate) async fn load(&self, bucket: &dyn Bucket) -> Result<bool, StoreError> {
        let listed = bucket.list(FOLDER).await?;
        let mut state = self.state();
        let pieces = listed.iter().filter_map(|(name, _)| name.parse().ok());
        state.pieces = pieces.collect();
        Ok(listed.iter().any(|(name, _)| name == MARKER) && !state.has_base())
    }

    /// Creates the marker, unless it exists.
    pub(crate) async fn mark_in_use(bucket: &dyn Bucket) -> Result<(), StoreError> {
        let name = format!("{FOLDER}/{MARKER}");
        // `create` is ambiguous under contention, and needs space even if the name exists.
        if bucket.get(&name, None).await.is_ok() || bucket.create(&name, Vec::new()).await? {
            return Ok(());
        }
        Err(StoreError::Unavailable(format!("{name} is being created")))
    }

    /// Deletes the largest piece. Returns `false` if none is left.
    pub(crate) async fn release(&self, bucket: &dyn Bucket) -> Result<bool, StoreError> {
        let _changing = self.changing.lock().await;
        self.state().is_short = true;
        // List instead of trusting memory: a write that timed out may have created a piece.
        let listed = numbers(bucket, FOLDER).await?.into_iter();
        let mut pieces: BTreeSet<u64> = listed.map(|(number, _)| number).collect();
        let released = pieces.pop_last();
        self.state().pieces = pieces;
        let Some(number) = released else {
            return Ok(false);
        };
        self.state().released = Some(clock::now());
        bucket.delete(vec![name(number)]).await?;
        Ok(true)
    }

    /// Deletes one surplus piece or, if `may_grow`, writes one that is missing for a checkpoint of
    /// `checkpoint` bytes. Returns whether it did either.
    pub(crate) async fn adjust(
        &self,
        bucket: &dyn Bucket,
        checkpoint: u64,
        may_grow: bool,
    ) -> Result<bool, StoreError> {
        let _changing = self.changing.lock().await;
        let wanted = pieces_for(checkpoint);
        let (missing, surplus) = {
            let mut state = self.state();
            if state.released.is_some_and(|at| clock::now() < at + TICK) {
                return Ok(false);
            }
            let missing = (0..wanted).find(|it| !state.pieces.contains(it));
            state.is_short &= missing.is_some();
            (missing, state.pieces.range(wanted + 1..).next().copied())
        };
        if let Some(number) = surplus {
            self.state().pieces.remove(&number);
            bucket.delete(vec![name(number)]).await?;
            return Ok(true);
        }
        let Some(number) = missing.filter(|_| may_grow) else {
            return Ok(false);
        };
        match bucket.create(&name(number), vec![piece(number)]).await {
            Ok(_) => {
                self.state().pieces.insert(number);
                Ok(true)
            }
            Err(StoreError::Full(_)) => {
                self.state().is_short = true;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    fn state(&self) -> MutexGuard<'_, ReserveState> {
        self.state.lock()
    }
}

/// Returns the bytes of a reserve that has space for a checkpoint of `checkpoint` bytes.
pub(crate) fn bytes_for(checkpoint: u64) -> u64 {
    (0..pieces_for(checkpoint)).map(piece_size).sum()
}

fn pieces_for(checkpoint: u64) -> u64 {
    let (mut count, mut covered) = (BASE_PIECES, BASE_CHECKPOINT);
    while covered < checkpoint {
        covered += piece_size(count);
        count += 1;
    }
    count
}

/// Returns the size of a piece. After the base pieces, sizes double up to 4 MiB.
fn piece_size(number: u64) -> u64 {
    SMALLEST_PIECE << number.saturating_sub(BASE_PIECES).min(6)
}

/// Returns bytes that a file system can neither compress nor deduplicate.
fn piece(number: u64) -> Bytes {
    let word = |at: u64| XxHash3_64::oneshot_with_seed(number, &at.to_le_bytes()).to_le_bytes();
    let words: Vec<[u8; 8]> = (0..piece_size(number) / 8).map(word).collect();
    words.into_flattened().into()
}

fn name(number: u64) -> String {
    format!("{FOLDER}/{number}")
}

#[cfg(test)]
mod tests {
    use tokio::time;

    use super::*;

    #[test]
    fn reserve_grows_with_checkpoint() {
        assert_eq!(bytes_for(0), 512 << 10);
        for checkpoint in [BASE_CHECKPOINT, BASE_CHECKPOINT + 1, 1 << 20, 100 << 20] {
            let spare = bytes_for(checkpoint) - checkpoint;
            assert!((BASE_CHECKPOINT..5 << 20).contains(&spare), "{checkpoint}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_blob_does_not_pause_smaller_ones() {
        let reserve = Reserve::default();
        reserve.state().pieces = (0..BASE_PIECES).collect();
        reserve.record_blob(100, &Err(StoreError::Full(String::new())));
        assert!(reserve.is_full() && reserve.admits(99) && !reserve.admits(100));
        reserve.record_blob(99, &Ok(()));
        assert!(reserve.is_full());
        time::advance(BLOB_RETRY.first()).await;
        assert!(reserve.admits(100));
        reserve.record_blob(100, &Ok(()));
        assert!(!reserve.is_full());
    }
}
