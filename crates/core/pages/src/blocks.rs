//! Adapters that cut streams of bytes into pieces of a requested length.

use std::io;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream::Fuse};
use infinicache_engine::{Pieces, Source};

use crate::directory::{Body, Chunks, PageError};

/// A body that is read in blocks.
pub struct Blocks {
    body: Fuse<Body>,
    received: Pieces,
}

impl Blocks {
    /// Wraps a body.
    pub fn new(body: Body) -> Self {
        Self {
            body: body.fuse(),
            received: Pieces::default(),
        }
    }

    /// Returns the next `length` bytes, or fewer at the end of the body.
    ///
    /// # Errors
    ///
    /// Fails if the body does.
    pub async fn next(&mut self, length: usize) -> Result<Bytes, PageError> {
        self.fill(length).await?;
        Ok(self.received.take(length))
    }

    /// Returns the next `length` bytes. With `is_last`, first checks that the body ends after them,
    /// which is when some origins report that the object has changed.
    ///
    /// # Errors
    ///
    /// Fails if the body does. [`PageError::Changed`] if it has another length than expected.
    pub async fn exactly(&mut self, length: usize, is_last: bool) -> Result<Bytes, PageError> {
        let block = self.next(length).await?;
        if block.len() < length || is_last && !self.is_finished().await? {
            return Err(PageError::Changed);
        }
        Ok(block)
    }

    /// Returns whether all of the body has been read.
    ///
    /// # Errors
    ///
    /// Fails if the body does.
    pub async fn is_finished(&mut self) -> Result<bool, PageError> {
        self.fill(1).await?;
        Ok(self.received.is_empty())
    }

    async fn fill(&mut self, length: usize) -> Result<(), PageError> {
        while self.received.len() < length
            && let Some(piece) = self.body.try_next().await?
        {
            self.received.extend([piece]);
        }
        Ok(())
    }
}

/// A [`Source`] that streams one page from its origin. It yields the last bytes only once the body has ended
/// without an error. Its errors wrap a [`PageError`].
pub struct StreamedPage {
    blocks: Blocks,
    left: usize,
}

impl StreamedPage {
    /// Wraps a body that must have `length` bytes.
    pub fn new(body: Body, length: u64) -> Self {
        Self {
            blocks: Blocks::new(body),
            left: length as usize,
        }
    }
}

impl Source for StreamedPage {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        let length = length.min(self.left);
        self.left -= length;
        self.blocks
            .exactly(length, self.left == 0)
            .await
            .map_err(io::Error::other)
    }
}

/// A [`Source`] for writing the bytes of a page or a reader to the nodes.
pub struct ChunkSource {
    rest: Option<Fuse<Chunks>>,
    received: Pieces,
}

impl ChunkSource {
    /// Returns the number of bytes that have been received but not read.
    pub fn buffered(&self) -> u64 {
        self.received.len() as u64
    }
}

impl From<Chunks> for ChunkSource {
    fn from(chunks: Chunks) -> Self {
        Self {
            rest: Some(chunks.fuse()),
            received: Pieces::default(),
        }
    }
}

impl From<Vec<Bytes>> for ChunkSource {
    fn from(blocks: Vec<Bytes>) -> Self {
        let mut received = Pieces::default();
        received.extend(blocks);
        Self {
            rest: None,
            received,
        }
    }
}

impl Source for ChunkSource {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        while self.received.len() < length
            && let Some(rest) = &mut self.rest
            && let Some(pieces) = rest.try_next().await.map_err(io::Error::other)?
        {
            self.received.extend(pieces);
        }
        Ok(self.received.take(length))
    }
}
