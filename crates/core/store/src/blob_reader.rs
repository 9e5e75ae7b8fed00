//! Streams a range of a stored value with one request.

use std::{fmt, mem, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_host::clock;

use crate::{
    batch,
    blob::{BLOCK, Blob, block_range},
    bucket::{Bucket, Pieces},
    error::{FailureStreak, StoreError},
    replay::{LOG, name},
};

/// The number of retries while no bytes arrive. Their delays add up to between 0.8 and 1.6 s.
const RETRIES: u32 = 5;

/// How long after the first of those attempts another may begin. A request that times out is
/// therefore repeated only if it had delivered bytes.
const RETRY_WINDOW: Duration = Duration::from_secs(5);

/// A reader for a range of a stored value.
///
/// It buffers one block of 1 MiB, and returns only verified bytes. After a broken connection it
/// continues at the next byte. It fails only if the store stops making progress.
pub struct BlobReader {
    bucket: Arc<dyn Bucket>,
    blob: Blob,
    /// The range of the value that remains to be returned.
    range: Range<u64>,
    /// What has arrived of the current block and its checksum.
    block: Vec<u8>,
    /// The response, and the part of its last piece that belongs to later blocks.
    pieces: Option<Pieces>,
    rest: Bytes,
    /// Whether the response has delivered any bytes.
    has_progressed: bool,
}

impl BlobReader {
    pub(crate) fn new(bucket: Arc<dyn Bucket>, blob: Blob, range: Range<u64>) -> Self {
        Self {
            bucket,
            blob,
            range: range.start..range.end.min(blob.size),
            block: Vec::new(),
            pieces: None,
            rest: Bytes::new(),
            has_progressed: false,
        }
    }

    /// Returns the next bytes, at most 1 MiB, or `None` at the end. This is cancel safe.
    ///
    /// # Errors
    ///
    /// [`StoreError::Gone`] or [`StoreError::Corrupt`] if the value is lost, and
    /// [`StoreError::Unavailable`] if the store still fails after retries.
    pub async fn next(&mut self) -> Result<Option<Bytes>, StoreError> {
        if self.range.is_empty() {
            return Ok(None);
        }
        let (mut failures, mut since) = (FailureStreak::default(), clock::now());
        loop {
            let error = match self.read_block().await {
                Ok(bytes) => return Ok(Some(bytes)),
                Err(error) => error,
            };
            self.pieces = None;
            let has_progressed = mem::take(&mut self.has_progressed);
            if matches!(error, StoreError::Gone | StoreError::Corrupt(_)) {
                (self.block, self.rest) = Default::default();
                // A missing blob is final. Damage may have happened in transit, so read it again.
                if error == StoreError::Gone || failures.count > 0 {
                    return Err(self.confirm_loss(error).await);
                }
            } else if has_progressed {
                (failures, since) = (FailureStreak::default(), clock::now());
            } else if failures.count >= RETRIES || clock::now() > since + RETRY_WINDOW {
                return Err(error);
            }
            failures.back_off("read a value", &error).await;
        }
    }

    async fn read_block(&mut self) -> Result<Bytes, StoreError> {
        let (blob, number) = (self.blob, self.range.start / BLOCK);
        let values = block_range(number, blob.size);
        let stored = blob.stored_range(&values);
        let length = (stored.end - stored.start) as usize;
        self.block.reserve_exact(length - self.block.len());
        while self.block.len() < length {
            if self.rest.is_empty() {
                let pieces = match &mut self.pieces {
                    Some(pieces) => pieces,
                    None => {
                        let start = stored.start + self.block.len() as u64;
                        let range = start..blob.stored_range(&self.range).end;
                        let pieces = self.bucket.stream(&blob.name(), range).await?;
                        self.pieces.insert(pieces)
                    }
                };
                let piece = pieces.try_next().await?;
                self.rest = piece.ok_or_else(|| StoreError::Corrupt(blob.name()))?;
                self.has_progressed = true;
            }
            let wanted = self.rest.len().min(length - self.block.len());
            self.block.extend_from_slice(&self.rest.split_to(wanted));
        }
        let bytes = blob.verify(number, mem::take(&mut self.block).into())?;
        let end = self.range.end.min(values.end);
        let start = mem::replace(&mut self.range.start, end);
        Ok(bytes.slice((start - values.start) as usize..(end - values.start) as usize))
    }

    /// Returns `error` if the log is intact. An unmounted volume or a broken gateway also looks
    /// like a lost blob.
    async fn confirm_loss(&mut self, error: StoreError) -> StoreError {
        let opening = self.bucket.get(&name(LOG, self.blob.term), None).await;
        match opening.ok().and_then(|it| batch::decode(it, drop)) {
            Some(_) => error,
            None => StoreError::Unavailable(
                "both the blob and the log are missing from the backing store".into(),
            ),
        }
    }
}

impl fmt::Debug for BlobReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.blob.name(), self.range)
    }
}
