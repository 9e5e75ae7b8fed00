//! The format of blobs, which hold the bytes of values in the backing store.
//!
//! ```text
//!   +-----------------+----------+-----------------+----------+-----+-------------+----------+
//!   | block 0 (1 MiB) | checksum | block 1 (1 MiB) | checksum | ... | the rest    | checksum |
//!   +-----------------+----------+-----------------+----------+-----+-------------+----------+
//! ```
//!
//! Each checksum is the XXH3 (64 bits, little-endian) of the blob's term and sequence, the block
//! number and the block's bytes. A block from another blob or offset therefore fails verification.

use std::{hash::Hasher, ops::Range};

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use twox_hash::XxHash3_64;

use crate::{bucket::Bucket, error::StoreError};

pub(crate) const BLOBS: &str = "blobs";

/// The number of value bytes that are read and verified together.
pub(crate) const BLOCK: u64 = 1 << 20;

/// The number of value bytes that are uploaded in one request.
pub const PART: u64 = 8 * BLOCK;

const CHECKSUM: u64 = 8;

/// A reference to a blob. Every upload attempt has a unique term and sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blob {
    /// The number of the batch with which its writer opened the log.
    pub term: u64,
    /// The blob's number among those of its writer.
    pub sequence: u64,
    /// The length of the value in bytes.
    pub size: u64,
}

/// Returns the byte range of `block` in a value of `size` bytes.
pub(crate) fn block_range(block: u64, size: u64) -> Range<u64> {
    block * BLOCK..size.min((block + 1) * BLOCK)
}

impl Blob {
    pub(crate) fn name(self) -> String {
        format!("{BLOBS}/{}-{}", self.term, self.sequence)
    }

    /// Returns its term and sequence.
    pub(crate) fn id(self) -> (u64, u64) {
        (self.term, self.sequence)
    }

    /// Parses the term and sequence from the last segment of a blob's name.
    pub(crate) fn parse(name: &str) -> Option<(u64, u64)> {
        let (term, sequence) = name.split_once('-')?;
        Some((term.parse().ok()?, sequence.parse().ok()?))
    }

    /// Uploads a value without copying it, buffering one part at a time.
    pub(crate) async fn write(
        self,
        bucket: &dyn Bucket,
        value: impl Stream<Item = Result<Bytes, StoreError>> + Send + Unpin,
    ) -> Result<(), StoreError> {
        let mut encoder = BlobEncoder {
            blob: self,
            value,
            rest: Bytes::new(),
            block: 0,
        };
        if self.size <= PART {
            let name = self.name();
            let is_created = bucket.create(&name, encoder.part().await?).await?;
            return is_created
                .then_some(())
                .ok_or(StoreError::Unavailable(format!("{name} already exists")));
        }
        let parts = stream::try_unfold(encoder, |mut encoder| async move {
            let part = encoder.part().await?;
            Ok((!part.is_empty()).then_some((part, encoder)))
        });
        bucket.put_parts(&self.name(), parts.boxed()).await
    }

    /// Returns where the blocks that hold a range of the value are in the blob, with their checksums.
    pub(crate) fn stored_range(self, range: &Range<u64>) -> Range<u64> {
        let (first, end) = (range.start / BLOCK, range.end.div_ceil(BLOCK));
        first * (BLOCK + CHECKSUM)..self.size.min(end * BLOCK) + end * CHECKSUM
    }

    /// Verifies a block that is followed by its checksum, and returns it without that.
    pub(crate) fn verify(self, block: u64, mut bytes: Bytes) -> Result<Bytes, StoreError> {
        let mut trailer = bytes.split_off(bytes.len().saturating_sub(CHECKSUM as usize));
        let mut checksum = self.checksum(block);
        checksum.write(&bytes);
        if trailer.try_get_u64_le() != Ok(checksum.finish()) {
            return Err(StoreError::Corrupt(self.name()));
        }
        Ok(bytes)
    }

    fn checksum(self, block: u64) -> XxHash3_64 {
        let mut checksum = XxHash3_64::new();
        checksum.write(
            [self.term, self.sequence, block]
                .map(u64::to_le_bytes)
                .as_flattened(),
        );
        checksum
    }
}

struct BlobEncoder<S> {
    blob: Blob,
    value: S,
    /// The unconsumed remainder of the last piece from `value`.
    rest: Bytes,
    block: u64,
}

impl<S: Stream<Item = Result<Bytes, StoreError>> + Unpin> BlobEncoder<S> {
    /// Returns the next part, which is empty at the end.
    async fn part(&mut self) -> Result<Vec<Bytes>, StoreError> {
        let mut part = Vec::new();
        let end = self
            .blob
            .size
            .div_ceil(BLOCK)
            .min(self.block + PART / BLOCK);
        for block in std::mem::replace(&mut self.block, end)..end {
            let (range, mut checksum) = (
                block_range(block, self.blob.size),
                self.blob.checksum(block),
            );
            let mut left = (range.end - range.start) as usize;
            while left > 0 {
                if self.rest.is_empty() {
                    self.rest = self.value.try_next().await?.ok_or(StoreError::Gone)?;
                }
                let piece = self.rest.split_to(left.min(self.rest.len()));
                left -= piece.len();
                checksum.write(&piece);
                part.push(piece);
            }
            part.push(Bytes::copy_from_slice(&checksum.finish().to_le_bytes()));
        }
        Ok(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::Provider;

    async fn read(blob: Blob, bucket: &Provider, block: u64) -> Result<Bytes, StoreError> {
        let range = blob.stored_range(&block_range(block, blob.size));
        blob.verify(block, bucket.get(&blob.name(), Some(range)).await?)
    }

    async fn written(bucket: &Provider, size: u64) -> (Blob, Vec<u8>) {
        let blob = Blob {
            term: 1,
            sequence: size,
            size,
        };
        let value: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
        let pieces: Vec<_> = value
            .chunks(300_001)
            .map(Bytes::copy_from_slice)
            .map(Ok)
            .collect();
        blob.write(bucket, stream::iter(pieces)).await.unwrap();
        (blob, value)
    }

    #[tokio::test]
    async fn round_trip_at_block_and_part_boundaries() {
        let bucket = Provider::in_memory();
        for size in [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, PART, PART + 1, 2 * PART] {
            let (blob, value) = written(&bucket, size).await;
            let mut blocks = Vec::new();
            for block in 0..size.div_ceil(BLOCK) {
                blocks.push(read(blob, &bucket, block).await.unwrap());
            }
            assert!(blocks.concat() == value, "{size}");
        }
    }

    #[tokio::test]
    async fn corrupt_truncated_or_foreign_blob_is_rejected() {
        let bucket = Provider::in_memory();
        let (blob, _) = written(&bucket, 100).await;
        let intact = bucket.get(&blob.name(), None).await.unwrap();
        let changed = [&[9], &intact[1..]].concat().into();
        for (blob, bytes) in [
            (blob, changed),
            (blob, intact.slice(..50)),
            (Blob { term: 2, ..blob }, intact),
        ] {
            bucket.delete(vec![blob.name()]).await.unwrap();
            bucket.create(&blob.name(), vec![bytes]).await.unwrap();
            assert_eq!(
                read(blob, &bucket, 0).await,
                Err(StoreError::Corrupt(blob.name()))
            );
        }
    }

    #[tokio::test]
    async fn truncated_value_leaves_no_blob() {
        let bucket = Provider::in_memory();
        let blob = Blob {
            term: 1,
            sequence: 1,
            size: PART + 1,
        };
        let short = stream::iter([Ok(vec![0; PART as usize].into())]);
        assert_eq!(blob.write(&bucket, short).await, Err(StoreError::Gone));
        assert_eq!(bucket.list(BLOBS).await, Ok(Vec::new()));
    }
}
