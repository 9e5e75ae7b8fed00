//! Reads a range of a value from where it was located, and fails if it has moved.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_engine::{Budget, Error, Reader, read::reserve};
use infinicache_host::clock;
use infinicache_pages::{Chunks, PageError};

use crate::{leader_client::LeaderClient, local_leader::LocalValue};

/// One attempt to read a range. It holds a part of the buffer budget.
pub(crate) enum LocatedReader {
    /// The value is one object on the nodes.
    Whole(Reader<LeaderClient>),
    /// The value has a record.
    Extents(Chunks),
    /// The leader in this process reads the range, and its pieces count against the budget.
    Local(Arc<dyn LocalValue>, Range<u64>, Budget),
}

impl LocatedReader {
    /// Returns the next bytes. The caller must know that some are left.
    ///
    /// # Errors
    ///
    /// [`Error::Lost`] if this version is not where it was located, and [`Error::TimedOut`] if the
    /// nodes send nothing for `timeout`. A reader of extents has its own timeout, from which a slow
    /// origin or backing store is exempt, and has retried any other error already.
    pub(crate) async fn next(&mut self, timeout: Duration) -> Result<Vec<Bytes>, Error> {
        let pieces = match self {
            Self::Whole(reader) => {
                let pieces = clock::within(timeout, reader.next()).await;
                pieces.ok_or_else(timed_out)??
            }
            Self::Local(value, range, budget) => {
                let mut memory = reserve(budget, (range.end - range.start) as usize).await?;
                let pieces = clock::within(timeout, value.read(range.clone()))
                    .await
                    .ok_or_else(timed_out)??;
                let held = pieces
                    .into_iter()
                    .map(|piece| memory.split(piece.len()).hold(piece));
                Some(Vec::from_iter(held)).filter(|pieces| !pieces.is_empty())
            }
            Self::Extents(chunks) => chunks.try_next().await.map_err(|error| match error {
                PageError::Changed => Error::Lost { have: 0, need: 1 },
                error => error.into(),
            })?,
        };
        pieces.ok_or_else(|| Error::Protocol("the value ended early".into()))
    }
}

pub(crate) fn timed_out() -> Error {
    Error::TimedOut("no data received for the value".into())
}
