//! Blobs: the bytes of a value in the backing store.
//!
//! ```text
//!   +-----------------+----------+-----------------+----------+-----+-------------+----------+
//!   | block 0 (1 MiB) | checksum | block 1 (1 MiB) | checksum | ... | the rest    | checksum |
//!   +-----------------+----------+-----------------+----------+-----+-------------+----------+
//! ```
//!
//! A checksum is XXH3 (64 bits, little-endian) of the blob's term and sequence, the block's number,
//! and its bytes. So a block of another blob, or from another place, does not pass.

use std::{hash::Hasher, ops::Range};

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use twox_hash::XxHash3_64;

use crate::{bucket::Bucket, error::TierError};

pub(crate) const BLOBS: &str = "blobs";

/// Bytes of a value that are read, and verified, together.
pub(crate) const BLOCK: u64 = 1 << 20;

/// Bytes of a value that are written in one request.
pub const PART: u64 = 8 * BLOCK;

const CHECKSUM: u64 = 8;

/// A blob. No two attempts to write one have the same term and sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blob {
    /// The number of the batch with which its writer opened the log.
    pub term: u64,
    /// Counts the blobs of that writer.
    pub sequence: u64,
    /// Bytes of the value.
    pub size: u64,
}

/// Where a block is in a value of `size` bytes.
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

    /// The term and the sequence in the last segment of a name.
    pub(crate) fn parse(name: &str) -> Option<(u64, u64)> {
        let (term, sequence) = name.split_once('-')?;
        Some((term.parse().ok()?, sequence.parse().ok()?))
    }

    /// Writes a value, of which it holds one part at a time, and copies nothing.
    pub(crate) async fn write(
        self,
        bucket: &dyn Bucket,
        value: impl Stream<Item = Result<Bytes, TierError>> + Send + Unpin,
    ) -> Result<(), TierError> {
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
                .ok_or(TierError::Unavailable(format!("{name} is taken")));
        }
        let parts = stream::try_unfold(encoder, |mut encoder| async move {
            let part = encoder.part().await?;
            Ok((!part.is_empty()).then_some((part, encoder)))
        });
        bucket.put_parts(&self.name(), parts.boxed()).await
    }

    /// Reads a block, and verifies it.
    pub(crate) async fn read(self, bucket: &dyn Bucket, block: u64) -> Result<Bytes, TierError> {
        let range = block_range(block, self.size);
        let (start, length) = (block * (BLOCK + CHECKSUM), range.end - range.start);
        let mut bytes = bucket
            .get(&self.name(), Some(start..start + length + CHECKSUM))
            .await?;
        let mut told = bytes.split_off(bytes.len().min(length as usize));
        let mut checksum = self.checksum(block);
        checksum.write(&bytes);
        if told.try_get_u64_le() != Ok(checksum.finish()) {
            return Err(TierError::Corrupt(self.name()));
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
    /// What is left of the value's last piece.
    rest: Bytes,
    block: u64,
}

impl<S: Stream<Item = Result<Bytes, TierError>> + Unpin> BlobEncoder<S> {
    /// The next part; nothing at the end.
    async fn part(&mut self) -> Result<Vec<Bytes>, TierError> {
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
                    self.rest = self.value.try_next().await?.ok_or(TierError::Gone)?;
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
    async fn a_value_is_read_back_wherever_its_blocks_and_parts_end() {
        let bucket = Provider::in_memory();
        for size in [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, PART, PART + 1, 2 * PART] {
            let (blob, value) = written(&bucket, size).await;
            let mut blocks = Vec::new();
            for block in 0..size.div_ceil(BLOCK) {
                blocks.push(blob.read(&bucket, block).await.unwrap());
            }
            assert!(blocks.concat() == value, "{size}");
        }
    }

    #[tokio::test]
    async fn a_blob_that_is_changed_cut_or_another_one_does_not_pass() {
        let bucket = Provider::in_memory();
        let (blob, _) = written(&bucket, 100).await;
        let sound = bucket.get(&blob.name(), None).await.unwrap();
        let changed = [&[9], &sound[1..]].concat().into();
        for (blob, bytes) in [
            (blob, changed),
            (blob, sound.slice(..50)),
            (Blob { term: 2, ..blob }, sound),
        ] {
            bucket.delete(vec![blob.name()]).await.unwrap();
            bucket.create(&blob.name(), vec![bytes]).await.unwrap();
            assert_eq!(
                blob.read(&bucket, 0).await,
                Err(TierError::Corrupt(blob.name()))
            );
        }
    }

    #[tokio::test]
    async fn a_value_that_ends_early_leaves_no_blob() {
        let bucket = Provider::in_memory();
        let blob = Blob {
            term: 1,
            sequence: 1,
            size: PART + 1,
        };
        let short = stream::iter([Ok(vec![0; PART as usize].into())]);
        assert_eq!(blob.write(&bucket, short).await, Err(TierError::Gone));
        assert_eq!(bucket.list(BLOBS).await, Ok(Vec::new()));
    }
}
