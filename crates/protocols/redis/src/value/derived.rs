//! Values that are computed from others while they are stored.
//!
//! A small one is computed as a whole and stored in one exchange. Of a large one each piece is
//! computed when the store asks for it, so no more of it is held than of any value on its way.

use std::io;

use bytes::Bytes;
use infinicache_cache::Keyspace;
use infinicache_engine::{Error, Source, WriteOptions};

use crate::error_reply::ErrorReply;

/// Computes a value piece by piece.
pub(crate) trait Derived: Send {
    /// The next `length` bytes; fewer only at the end of the value.
    fn compute(&mut self, length: usize) -> impl Future<Output = Result<Bytes, ErrorReply>> + Send;
}

/// Makes what is computed, `size` bytes in all, the value of a key.
pub(crate) async fn store(
    keyspace: &Keyspace,
    key: &Bytes,
    size: u64,
    mut derived: impl Derived,
    terms: WriteOptions,
) -> Result<(), ErrorReply> {
    if size == 0 || keyspace.is_small(size) {
        let value = derived.compute(size as usize).await?;
        keyspace.put(key, value, terms).await?;
        return Ok(());
    }
    let mut source = DerivedSource {
        derived,
        failure: None,
    };
    match keyspace.upload(key, size, false, &mut source).await {
        Ok(upload) => drop(upload.commit(&terms).await?),
        Err(error) => return Err(source.failed(error)),
    }
    Ok(())
}

/// What is computed, for a store that takes it.
struct DerivedSource<D> {
    derived: D,
    /// Why it cannot be computed.
    failure: Option<ErrorReply>,
}

impl<D> DerivedSource<D> {
    /// What is answered if the value could not be stored.
    fn failed(self, error: Error) -> ErrorReply {
        self.failure.unwrap_or_else(|| error.into())
    }
}

impl<D: Derived> Source for DerivedSource<D> {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        self.derived.compute(length).await.map_err(|failure| {
            self.failure = Some(failure);
            io::Error::other("the value cannot be computed")
        })
    }
}
