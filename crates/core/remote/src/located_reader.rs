//! Reads a range of a value from where it was located, and fails if it has moved.

use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_engine::{Error, Reader};
use infinicache_host::clock;
use infinicache_pages::{Chunks, PageError};

use crate::leader_client::LeaderClient;

/// One attempt to read a range. It holds a part of the buffer budget.
pub(crate) enum LocatedReader {
    /// The value is one object on the nodes.
    Whole(Reader<LeaderClient>),
    /// The value has a record.
    Extents(Chunks),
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
