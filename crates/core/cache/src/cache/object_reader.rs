//! A value on its way out.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use infinicache_engine::{Error, ReadError};
use infinicache_wire::WriteId;
use tracing::warn;

use super::{Cache, value_reader::ValueReader};
use crate::{metadata::catalog::ObjectRef, metrics::Metrics};

/// A value on its way out, whose bytes are counted as they go.
pub struct ObjectReader {
    reader: ValueReader,
    write: WriteId,
    length: u64,
    /// The first pieces, which are there already.
    first: Option<Vec<Bytes>>,
    metrics: Arc<Metrics>,
}

impl ObjectReader {
    /// Bytes that it gives in all.
    pub(crate) fn len(&self) -> u64 {
        self.length
    }

    /// The next bytes, in one or more pieces; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        let pieces = match self.first.take() {
            Some(first) => Some(first),
            None => self.reader.next().await.inspect_err(|error| {
                warn!(write = %self.write, %error, "value cannot be read on");
            })?,
        };
        if let Some(pieces) = &pieces {
            self.metrics
                .served()
                .given_out(pieces.iter().map(|piece| piece.len() as u64).sum());
        }
        Ok(pieces)
    }
}

impl Cache {
    /// Begins to read a range of a value; its first pieces are there when this returns.
    ///
    /// # Errors
    ///
    /// Whatever keeps the first pieces from coming, but not a loss: that is `None`, as a miss is.
    /// Members that cannot be reached are worth waiting for: they come back, or turn out to be
    /// lost, and only then is it known which of the two the value is.
    pub(crate) async fn read(
        &self,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<ObjectReader>, ReadError> {
        let Ok(reader) = ValueReader::new(self, &found.0, range) else {
            self.shared.holders.give_up_incomplete(&found.0);
            return Ok(None);
        };
        let mut reader = reader.eager();
        let length = reader.remaining();
        let (have, need) = match reader.next().await {
            Ok(first) => {
                if let Some(pieces) = &first {
                    self.keep_hot(&found.0, pieces);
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
            let text = "the value is replaced again and again";
            return Err(ReadError::Replaced(Error::Unreachable(text.into())));
        }
        // They have moved while they were asked for: the object has enough of them. If a part is lost,
        // the next attempt finds it missing.
        if found.0.chunks_left() >= need || found.0.parts().is_some() {
            let text = "the value's chunks keep moving";
            return Err(ReadError::Transient(Error::Unreachable(text.into())));
        }
        if !found.0.residence.is_backed_up() {
            warn!(object = ?found.0, have, need, "read of a lost value");
            self.shared.metrics.served().read_lost();
        }
        self.shared.holders.give_up_lost(&found.0);
        Ok(None)
    }
}
