//! Stores values that are computed from other values.
//!
//! A small value is computed in full and stored in one round trip. A large one is computed piece by
//! piece as the cache reads it, so it uses no more memory than any other upload.

use std::io;

use bytes::Bytes;
use infinicache_cache::Keyspace;
use infinicache_engine::{Error, Source, WriteOptions};

use crate::error_reply::ErrorReply;

/// A value that is computed piece by piece.
pub(crate) trait Derived: Send {
    /// Computes the next `length` bytes. Returns fewer only at the end of the value.
    fn compute(&mut self, length: usize) -> impl Future<Output = Result<Bytes, ErrorReply>> + Send;
}

/// Stores `derived`, which is `size` bytes long, as the value of `key`.
pub(crate) async fn store(
    keyspace: &Keyspace,
    key: &Bytes,
    size: u64,
    mut derived: impl Derived,
    options: WriteOptions,
) -> Result<(), ErrorReply> {
    if size == 0 || keyspace.is_small(size) {
        let value = derived.compute(size as usize).await?;
        keyspace.put(key, value, options).await?;
        return Ok(());
    }
    let mut source = DerivedSource {
        derived,
        failure: None,
    };
    match keyspace.upload(key, size, false, &mut source).await {
        Ok(upload) => drop(keyspace.commit(upload, &options).await?),
        Err(error) => return Err(source.failed(error)),
    }
    Ok(())
}

/// An adapter from [`Derived`] to [`Source`].
struct DerivedSource<D> {
    derived: D,
    /// The error that stopped the computation, if any.
    failure: Option<ErrorReply>,
}

impl<D> DerivedSource<D> {
    /// Returns the reply for a failed upload, preferring the computation's own error.
    fn failed(self, error: Error) -> ErrorReply {
        self.failure.unwrap_or_else(|| error.into())
    }
}

impl<D: Derived> Source for DerivedSource<D> {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        self.derived.compute(length).await.map_err(|failure| {
            self.failure = Some(failure);
            io::Error::other("failed to compute the value")
        })
    }
}
