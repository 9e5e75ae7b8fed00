//! Reads a value from whichever tier has it.

use std::{io, ops::Range, sync::Arc};

use bytes::Bytes;
use infinicache_engine::{Error, Pieces, Pool, ReadError, Source};
use infinicache_tiers::{BlockCache, BlockReader, TierError};
use tracing::warn;

use crate::{
    cache::{Cache, object_reader::ObjectReader},
    metadata::{catalog::Object, key_changes::Change},
};

/// A reader that streams a value from any tier.
pub enum TieredReader {
    /// Reads from the nodes.
    Nodes(ObjectReader),
    /// Reads from the backing store or an origin.
    External(Box<ExternalReader>),
}

impl TieredReader {
    /// Returns the total number of bytes that the reader yields.
    pub fn size(&self) -> u64 {
        match self {
            Self::Nodes(reader) => reader.len(),
            Self::External(reader) => reader.length,
        }
    }

    /// Returns the next bytes, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Fails if the rest of the value cannot be read from its tier.
    pub async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        match self {
            Self::Nodes(reader) => reader.next().await,
            Self::External(reader) => {
                Box::pin(reader.fill(1))
                    .await
                    .map_err(|_| reader.unreachable())?;
                let bytes = reader.pieces.take(usize::MAX);
                reader
                    .cache
                    .metrics()
                    .requests()
                    .add_bytes_out(bytes.len() as u64);
                Ok((!bytes.is_empty()).then(|| vec![bytes]))
            }
        }
    }
}

/// A reader that streams a value from the backing store or its origin.
pub struct ExternalReader {
    cache: Cache,
    object: Arc<Object>,
    length: u64,
    blocks: BlockReader,
    pieces: Pieces,
}

impl ExternalReader {
    /// Creates a reader for a parked or backed-up object. Returns `None` if it is neither.
    pub(super) fn new(
        cache: &Cache,
        blocks: &Arc<BlockCache>,
        object: &Arc<Object>,
        range: Range<u64>,
    ) -> Option<Self> {
        let copy = object.residence.copy()?;
        Some(Self {
            cache: cache.without_locks(),
            object: object.clone(),
            length: range.end - range.start,
            blocks: blocks.read(copy, range, cache.budget().clone()),
            pieces: Pieces::default(),
        })
    }

    /// Waits for the first bytes.
    pub(super) async fn begin(mut self) -> Result<Option<TieredReader>, ReadError> {
        match self.fill(1).await {
            Ok(()) => Ok(Some(TieredReader::External(Box::new(self)))),
            Err(TierError::Gone | TierError::Corrupt(_)) => {
                Err(ReadError::Replaced(self.unreachable()))
            }
            Err(_) => Err(ReadError::Final(self.unreachable())),
        }
    }

    /// Reads until `length` bytes are buffered or the range ends.
    async fn fill(&mut self, length: usize) -> Result<(), TierError> {
        while self.pieces.len() < length
            && let Some(block) = self.blocks.next().await.inspect_err(|it| self.failed(it))?
        {
            self.pieces.extend([block]);
        }
        Ok(())
    }

    /// Handles a read error: removes a parked value whose copy is missing or corrupt.
    fn failed(&self, error: &TierError) {
        let Self { cache, object, .. } = self;
        // If this proxy no longer leads, a newer leader may have deleted the copy.
        let is_gone =
            matches!(error, TierError::Gone | TierError::Corrupt(_)) && cache.check_open().is_ok();
        if !is_gone
            || !object.residence.is_parked()
            || !cache.metadata().catalog.remove(object, Change::Evicted)
        {
            return;
        }
        if let Some(backup) = object.residence.backup() {
            warn!(event = "parked_object_lost", ?object, backup = ?*backup, %error, "parked object lost");
            cache.deletes().delete_in_background(object, "lost");
        } else {
            cache.deletes().delete_in_background(object, "replaced");
        }
    }

    /// Returns the error for clients. It omits the details, which name internal locations and are
    /// logged instead.
    fn unreachable(&self) -> Error {
        let tier = self
            .object
            .residence
            .backup()
            .map_or("origin", |_| "backing store");
        Error::Unreachable(format!("cannot read the value from the {tier}"))
    }
}

impl Source for ExternalReader {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        self.fill(length).await.map_err(io::Error::other)?;
        Ok(self.pieces.take(length))
    }
}
