//! Reads a value for a client, and classifies the failures.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_engine::{Error, ReadError, hot_cache::Hit};
use infinicache_pages::{Chunks, PageError};
use infinicache_wire::WriteId;
use parking_lot::Mutex;
use tracing::warn;

use super::{Objects, copies::is_expendable, value_reader::ValueReader};
use crate::{metrics::Metrics, object::ObjectRef};

/// A reader of a value in any tier, which counts the bytes sent to the client.
pub struct ObjectReader {
    tier: Tier,
    length: u64,
    /// The first pieces, which were read when the reader was created.
    first: Option<Vec<Bytes>>,
    metrics: Arc<Metrics>,
}

enum Tier {
    Nodes(ValueReader, WriteId),
    NodesWithCopy(Box<WithCopy>),
    /// A parked value or an origin's object. The mutex only makes the reader `Sync`.
    Pages(Mutex<Chunks>),
}

/// A read from the nodes that can continue from another copy.
struct WithCopy {
    reader: ValueReader,
    /// The number of bytes that `reader` has returned.
    offset: u64,
    /// Returns the bytes of the copy from an offset in the reader's range on.
    rest: Box<dyn Fn(u64) -> Option<Chunks> + Send + Sync>,
}

fn length_of(pieces: &[Bytes]) -> u64 {
    pieces.iter().map(|piece| piece.len() as u64).sum()
}

impl ObjectReader {
    /// Returns the total number of bytes that the reader yields.
    pub fn size(&self) -> u64 {
        self.length
    }

    /// Returns the next bytes in one or more pieces, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Fails if the rest of the value cannot be read from its tier.
    pub async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        let pieces = match (self.first.take(), &mut self.tier) {
            (Some(first), _) => Some(first),
            (None, Tier::Nodes(reader, write)) => reader.next().await.inspect_err(|error| {
                warn!(%write, %error, "read failed in the middle of a value");
            })?,
            (None, Tier::NodesWithCopy(read)) => match read.reader.next().await {
                Ok(pieces) => {
                    read.offset += pieces.as_deref().map_or(0, length_of);
                    pieces
                }
                Err(error) => {
                    let chunks = (read.rest)(read.offset).ok_or(error)?;
                    self.tier = Tier::Pages(Mutex::new(chunks));
                    return Box::pin(self.next()).await;
                }
            },
            (None, Tier::Pages(chunks)) => chunks.get_mut().try_next().await?,
        };
        if let Some(pieces) = &pieces {
            self.metrics.traffic.add_bytes_out(length_of(pieces));
        }
        Ok(pieces)
    }

    /// Lets a new reader continue with `rest` if the nodes fail in the middle of the value. Its reply has begun by then,
    /// so it cannot be repeated. `rest` gets the number of bytes that were returned.
    #[must_use]
    pub fn or_else(mut self, rest: impl Fn(u64) -> Option<Chunks> + Send + Sync + 'static) -> Self {
        let offset = self.first.as_deref().map_or(0, length_of);
        self.tier = match self.tier {
            Tier::Nodes(reader, _) if offset < self.length => {
                let rest = Box::new(rest);
                Tier::NodesWithCopy(Box::new(WithCopy {
                    reader,
                    offset,
                    rest,
                }))
            }
            tier => tier,
        };
        self
    }
}

impl Objects {
    /// Returns `range` of a small value if it is in the hot cache, and counts the bytes as sent.
    pub fn cached_bytes(&self, found: &ObjectRef, range: Range<u64>) -> Option<Bytes> {
        if !self.is_small(found.size()) {
            return None;
        }
        let bytes = self.in_hot_cache(found, range).map(|hit| hit.bytes);
        self.shared.metrics.traffic.small_read(bytes.is_some());
        bytes
    }

    /// Returns `range` of a value of any size if it is within one cached stripe, and counts the
    /// bytes as sent. They use spare buffer memory until they are dropped.
    pub fn cached_stripe(&self, found: &ObjectRef, range: Range<u64>) -> Option<Bytes> {
        let stripe = found.0.geometry().stripe();
        let memory = self.shared.budget.reserve_spare(stripe)?;
        Some(self.in_hot_cache(found, range)?.hold(memory))
    }

    fn in_hot_cache(&self, found: &ObjectRef, range: Range<u64>) -> Option<Hit> {
        let ObjectRef(object) = found;
        if object.is_head() {
            return None;
        }
        let hot_cache = &self.shared.settings.hot_cache;
        let hit = hot_cache.get(object.write(), &object.geometry(), range)?;
        self.record_read(object, hit.bytes.len() as u64);
        let requests = &self.shared.metrics.traffic;
        requests.add_bytes_out(hit.bytes.len() as u64);
        Some(hit)
    }

    /// Waits for the first of the `length` bytes of a value that is read page by page.
    pub async fn read_chunks(
        &self,
        mut chunks: Chunks,
        length: u64,
    ) -> Result<ObjectReader, PageError> {
        Ok(ObjectReader {
            first: chunks.try_next().await?,
            tier: Tier::Pages(Mutex::new(chunks)),
            length,
            metrics: self.shared.metrics.clone(),
        })
    }

    /// Starts to read a range of a value, and waits for the first pieces.
    ///
    /// # Errors
    ///
    /// Fails if the first pieces cannot be read. A lost value is not an error, but `None` like a
    /// miss. Unreachable members are worth a retry: only when they return or are declared lost is
    /// it known whether the value still exists.
    pub async fn read(
        &self,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<ObjectReader>, ReadError> {
        let Ok(mut reader) = ValueReader::for_client(self, &found.0, range) else {
            self.shared.holders.drop_incomplete(&found.0);
            return Ok(None);
        };
        let length = reader.remaining();
        let (have, need) = match reader.next().await {
            Ok(first) => {
                return Ok(Some(ObjectReader {
                    tier: Tier::Nodes(reader, found.write()),
                    length,
                    first,
                    metrics: self.shared.metrics.clone(),
                }));
            }
            Err(Error::Lost { have, need }) => (have, need),
            Err(error) => return Err(error.into()),
        };
        if found.is_dead() {
            let text = "the value was replaced repeatedly during the read";
            return Err(ReadError::Replaced(Error::Unreachable(text.into())));
        }
        // The object has enough chunks, so they moved during the read. If an extent is lost, the next
        // attempt finds it missing.
        if found.chunks_left() >= need || found.extents().is_some() {
            let text = "the value's chunks moved repeatedly during the read";
            return Err(ReadError::Transient(Error::Unreachable(text.into())));
        }
        if !found.residence.is_backed_up() && !is_expendable(&self.shared.metadata, &found.0) {
            warn!(object = ?found.0, have, need, "read failed: the value is lost");
            self.shared.metrics.traffic.read_lost();
        }
        self.shared.holders.drop_if_lost(&found.0);
        Ok(None)
    }
}
