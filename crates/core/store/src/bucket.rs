//! The interface to an object store.

use std::{fmt::Debug, ops::Range};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};

use crate::error::StoreError;

/// The parts of a multipart upload, each as a list of pieces. All parts except the last have the
/// same length, which is at least 5 MiB.
pub type BlobParts<'a> = BoxStream<'a, Result<Vec<Bytes>, StoreError>>;

/// The bytes of an object, as they arrive.
pub type Pieces = BoxStream<'static, Result<Bytes, StoreError>>;

/// A strongly consistent store of named, immutable objects.
///
/// Every call fails if it stops making progress. A write may still take effect after
/// [`StoreError::Unavailable`].
#[async_trait]
pub trait Bucket: Debug + Send + Sync {
    /// Reads an object or a range of it. Returns [`StoreError::Gone`] if it does not exist.
    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError>;

    /// Starts reading a range of an object. The stream ends early if the object is too short.
    async fn stream(&self, name: &str, range: Range<u64>) -> Result<Pieces, StoreError> {
        let bytes = self.get(name, Some(range)).await?;
        Ok(stream::iter([Ok(bytes)]).boxed())
    }

    /// Creates an object unless the name exists, and returns whether it did. `false` may also mean
    /// that a concurrent request is creating it, or that an earlier attempt of this call did.
    async fn create(&self, name: &str, pieces: Vec<Bytes>) -> Result<bool, StoreError>;

    /// Uploads an object in parts. No other write may use the same name.
    async fn put_parts(&self, name: &str, parts: BlobParts<'_>) -> Result<(), StoreError>;

    /// Lists the objects in a directory, as the last segment of each name and the length.
    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, StoreError>;

    /// Deletes the objects in `names`, ignoring any that do not exist.
    async fn delete(&self, names: Vec<String>) -> Result<(), StoreError>;

    /// Deletes the partial blobs left by killed writers of terms below `term`. Object stores use a
    /// lifecycle rule instead.
    async fn delete_unfinished_blobs(&self, _term: u64) -> Result<(), StoreError> {
        Ok(())
    }
}
