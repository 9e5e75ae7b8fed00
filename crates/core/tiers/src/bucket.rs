//! The seam to an object store.

use std::{fmt::Debug, ops::Range};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;

use crate::error::TierError;

/// The parts of an object, each in pieces. All but the last are as long, and at least 5 MiB.
pub type BlobParts<'a> = BoxStream<'a, Result<Vec<Bytes>, TierError>>;

/// Objects by name, which never change. What a call has done, each later one sees.
///
/// Each call has a deadline. After [`TierError::Unavailable`] a change may still take effect.
#[async_trait]
pub trait Bucket: Debug + Send + Sync {
    /// An object, or a range of it; [`TierError::Gone`] if there is none.
    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, TierError>;

    /// Creates an object if the name is absent; whether it did. `false` may also mean that another
    /// request is about to, or that an earlier attempt of this one has.
    async fn create(&self, name: &str, pieces: Vec<Bytes>) -> Result<bool, TierError>;

    /// Writes an object under a name that nothing else is written under.
    async fn put_parts(&self, name: &str, parts: BlobParts<'_>) -> Result<(), TierError>;

    /// The objects in a folder: the last segment of each name, and the length.
    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, TierError>;

    /// Deletes those of these objects that are there.
    async fn delete(&self, names: Vec<String>) -> Result<(), TierError>;

    /// Deletes the partial blobs that killed writers of terms below `term` left behind. Object stores
    /// do that by a lifecycle rule.
    async fn delete_unfinished_blobs(&self, _term: u64) -> Result<(), TierError> {
        Ok(())
    }
}
