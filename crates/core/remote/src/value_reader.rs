//! Reads a located value, whether it is one object on the nodes or has a record.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_engine::{Error, Pool, Reader};
use infinicache_pages::{Chunks, PageError, Pages};

use crate::{
    leader_client::{LeaderClient, located_value::LocatedValue},
    paged_value::PagedValue,
};

/// A streaming reader for a range of a value.
pub struct ValueReader(Layout);

enum Layout {
    Whole(Reader<LeaderClient>),
    /// The bytes, and how many of them are left.
    Pages(Chunks, u64),
}

impl ValueReader {
    /// Creates a reader for a process without origins. `range` is clamped to the value's size, and
    /// `patience` limits the wait for the next leader.
    pub fn new(
        leader: &LeaderClient,
        key: &[u8],
        found: &LocatedValue,
        range: Range<u64>,
        patience: Duration,
    ) -> Self {
        if found.located().record.is_none() {
            return Self::of_object(leader, found, range);
        }
        let value = PagedValue {
            leader: leader.clone(),
            found: found.clone(),
            key: Bytes::copy_from_slice(key),
            database: None,
            origin: None,
            find_leader: None,
            patience,
        };
        Self::of_pages(value, &Pages::new(leader.budget().clone()), range)
    }

    /// Creates a reader for a value without a record.
    pub fn of_object(leader: &LeaderClient, found: &LocatedValue, range: Range<u64>) -> Self {
        Self(Layout::Whole(Reader::new(
            leader.clone(),
            found.clone(),
            range,
        )))
    }

    /// Creates a reader for a value with a record.
    pub fn of_pages(value: PagedValue, pages: &Pages, range: Range<u64>) -> Self {
        let length = range
            .end
            .min(value.found.located().size)
            .saturating_sub(range.start);
        Self(Layout::Pages(value.read(pages, range), length))
    }

    /// See [`Reader::eager`].
    #[must_use]
    pub fn eager(self) -> Self {
        match self.0 {
            Layout::Whole(reader) => Self(Layout::Whole(reader.eager())),
            pages => Self(pages),
        }
    }

    /// Returns whether the bytes may come from an origin or the backing store, and so take any time.
    pub fn is_paged(&self) -> bool {
        matches!(self.0, Layout::Pages(..))
    }

    /// Returns the number of bytes left to read.
    pub fn remaining(&self) -> u64 {
        match &self.0 {
            Layout::Whole(reader) => reader.remaining(),
            Layout::Pages(_, remaining) => *remaining,
        }
    }

    /// Returns the next bytes, or `None` at the end.
    ///
    /// # Errors
    ///
    /// [`Error::Lost`] if this version is not where it was located. A paged reader has retried any
    /// other error already.
    pub async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        let (chunks, remaining) = match &mut self.0 {
            Layout::Whole(reader) => return reader.next().await,
            Layout::Pages(chunks, remaining) => (chunks, remaining),
        };
        let pieces = chunks.try_next().await.map_err(|error| match error {
            PageError::Changed => Error::Lost { have: 0, need: 1 },
            error => error.into(),
        })?;
        *remaining -= pieces
            .iter()
            .flatten()
            .map(|it| it.len() as u64)
            .sum::<u64>();
        Ok(pieces)
    }
}
