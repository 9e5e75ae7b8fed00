//! Streams a value to a client from whichever tier has it.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_engine::Error;
use infinicache_pages::{Chunks, PageError};
use parking_lot::Mutex;

use crate::{
    cache::{Cache, object_reader::ObjectReader},
    metrics::Metrics,
};

/// A reader that streams a value from any tier.
#[expect(
    clippy::large_enum_variant,
    reason = "the large variant is that of almost every read, so a box would only add an allocation"
)]
pub enum TieredReader {
    /// Reads one object from the nodes.
    Nodes(ObjectReader),
    /// Reads a parked value or an origin's object.
    Pages(Box<PagedReader>),
}

/// A reader that streams a value page by page.
pub struct PagedReader {
    /// The mutex only makes the reader `Sync`.
    chunks: Mutex<Chunks>,
    length: u64,
    /// The first pieces, which were read when the reader was created.
    first: Option<Vec<Bytes>>,
    metrics: Arc<Metrics>,
}

impl TieredReader {
    /// Waits for the first of `length` bytes.
    pub(crate) async fn begin(
        cache: &Cache,
        mut chunks: Chunks,
        length: u64,
    ) -> Result<Self, PageError> {
        let first = chunks.try_next().await?;
        Ok(Self::Pages(Box::new(PagedReader {
            chunks: Mutex::new(chunks),
            length,
            first,
            metrics: cache.metrics().clone(),
        })))
    }

    /// Returns the total number of bytes that the reader yields.
    pub fn size(&self) -> u64 {
        match self {
            Self::Nodes(reader) => reader.len(),
            Self::Pages(reader) => reader.length,
        }
    }

    /// Returns the next bytes, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Fails if the rest of the value cannot be read from its tier.
    pub async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        let reader = match self {
            Self::Nodes(reader) => return reader.next().await,
            Self::Pages(reader) => reader,
        };
        let pieces = match reader.first.take() {
            Some(first) => Some(first),
            None => reader.chunks.get_mut().try_next().await?,
        };
        let bytes = pieces.iter().flatten().map(|it| it.len() as u64).sum();
        reader.metrics.requests().add_bytes_out(bytes);
        Ok(pieces)
    }
}
