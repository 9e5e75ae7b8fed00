//! Reads a value for a client, and classifies the failures.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use infinicache_engine::{Error, ReadError};
use infinicache_wire::WriteId;
use tracing::warn;

use super::{Cache, value_reader::ValueReader};
use crate::{metadata::catalog::ObjectRef, metrics::Metrics};

/// A reader of a value that counts the bytes sent to the client.
pub struct ObjectReader {
    reader: ValueReader,
    write: WriteId,
    length: u64,
    /// The first pieces, which were read when the reader was created.
    first: Option<Vec<Bytes>>,
    metrics: Arc<Metrics>,
}

impl ObjectReader {
    /// Returns the total length of the range in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.length
    }

    /// Returns the next bytes in one or more pieces, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        let pieces = match self.first.take() {
            Some(first) => Some(first),
            None => self.reader.next().await.inspect_err(|error| {
                warn!(write = %self.write, %error, "read failed in the middle of a value");
            })?,
        };
        if let Some(pieces) = &pieces {
            self.metrics
                .requests()
                .add_bytes_out(pieces.iter().map(|piece| piece.len() as u64).sum());
        }
        Ok(pieces)
    }
}

impl Cache {
    /// Starts to read a range of a value, and waits for the first pieces.
    ///
    /// # Errors
    ///
    /// Fails if the first pieces cannot be read. A lost value is not an error, but `None` like a
    /// miss. Unreachable members are worth a retry: only when they return or are declared lost is
    /// it known whether the value still exists.
    pub(crate) async fn read(
        &self,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<ObjectReader>, ReadError> {
        let Ok(reader) = ValueReader::new(self, &found.0, range) else {
            self.shared.holders.drop_incomplete(&found.0);
            return Ok(None);
        };
        let mut reader = reader.eager();
        let length = reader.remaining();
        let (have, need) = match reader.next().await {
            Ok(first) => {
                if let Some(pieces) = &first {
                    self.insert_hot(&found.0, pieces);
                }
                return Ok(Some(ObjectReader {
                    reader,
                    write: found.0.write(),
                    length,
                    first,
                    metrics: self.shared.metrics.clone(),
                }));
            }
            Err(Error::Lost { have, need }) => (have, need),
            Err(error) => return Err(error.into()),
        };
        if found.0.is_dead() {
            let text = "the value was replaced repeatedly during the read";
            return Err(ReadError::Replaced(Error::Unreachable(text.into())));
        }
        // The object has enough chunks, so they moved during the read. If a part is lost, the next
        // attempt finds it missing.
        if found.0.chunks_left() >= need || found.0.parts().is_some() {
            let text = "the value's chunks moved repeatedly during the read";
            return Err(ReadError::Transient(Error::Unreachable(text.into())));
        }
        if !found.0.residence.is_backed_up() {
            warn!(object = ?found.0, have, need, "read failed: the value is lost");
            self.shared.metrics.requests().read_lost();
        }
        self.shared.holders.drop_if_lost(&found.0);
        Ok(None)
    }
}
