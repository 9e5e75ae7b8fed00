//! Reads one version of a value, from wherever it moves to during the read.

use std::{io, ops::Range, sync::Arc, time::Duration, vec};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_engine::{Error, Pool, ReadError, ReadRetry};
use infinicache_pages::{Origins, Pages};
use infinicache_remote::{Found, LeaderClient, LocatedValue, PagedValue, ValueReader};
use infinicache_wire::{control::Located, pages::Record};
use tokio::time;

use crate::body::ByteStream;

/// How long the nodes may send nothing, and how long a paged read waits for a leader.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of bytes that a download reads at a time while the buffer budget is scarce.
const WINDOW_BYTES: u64 = 256 << 10;

/// The leader, origins and page fetches that all reads of one database use.
#[derive(Debug)]
pub(crate) struct Readers {
    pub(crate) leader: LeaderClient,
    pub(crate) origins: Option<Arc<dyn Origins>>,
    pub(crate) pages: Pages,
}

/// One version of a key's value.
#[derive(Clone, Debug)]
pub struct Object {
    readers: Arc<Readers>,
    key: Bytes,
    found: LocatedValue,
    /// Replaces the description in `found` for callers.
    described: Option<Arc<Located>>,
}

/// The reason why a version cannot be read.
#[derive(Debug)]
pub enum ReadFailure {
    /// The key has another value by now, or none.
    Replaced,
    /// The cache or the origin failed.
    Failed(Error),
}

impl From<Error> for ReadFailure {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<ReadFailure> for io::Error {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Replaced => Self::other("the object changed while it was read"),
            ReadFailure::Failed(error) => Self::other(error),
        }
    }
}

impl Object {
    pub(crate) async fn find(
        readers: &Arc<Readers>,
        key: &Bytes,
        expected: Range<u64>,
    ) -> Result<Option<Self>, Error> {
        let keys = std::slice::from_ref(key);
        let found = readers.leader.look_up(keys, &expected, true).await.pop();
        Ok(match found.expect("each key has a result")? {
            Some(Found::Located(found)) => Some(Self {
                readers: readers.clone(),
                key: key.clone(),
                found,
                described: None,
            }),
            Some(Found::Value(_)) => unreachable!("the lookup asked for a location"),
            None => None,
        })
    }

    /// Returns the leader's description: the size, version and attributes.
    pub fn located(&self) -> &Located {
        self.described.as_deref().unwrap_or(self.found.located())
    }

    /// Returns this object with other attributes in its description. The stored ones do not change.
    #[must_use]
    pub fn with_attributes(mut self, attributes: infinicache_wire::Attributes) -> Self {
        self.described = Some(Arc::new(Located {
            attributes: Some(attributes),
            ..self.located().clone()
        }));
        self
    }

    /// Returns the bytes of `range`, which is clamped to the size. The first of them have arrived,
    /// so a response's status can be sent. The stream fails rather than yield another version.
    ///
    /// # Errors
    ///
    /// Fails if the first bytes cannot be read.
    pub async fn read(self, range: Range<u64>) -> Result<ByteStream, ReadFailure> {
        let mut download = Download {
            rest: range.start..range.end.min(self.located().size),
            object: self,
            reader: None,
            pieces: Vec::new().into_iter(),
        };
        download.refill().await?;
        Ok(stream::try_unfold(download, Download::next).fuse().boxed())
    }

    fn reader(&self, range: Range<u64>) -> ValueReader {
        let (readers, found) = (&self.readers, &self.found);
        let Some(record) = &found.located().record else {
            return ValueReader::of_object(&readers.leader, found, range);
        };
        let origins = readers.origins.as_ref();
        let value = PagedValue {
            leader: readers.leader.clone(),
            found: found.clone(),
            key: self.key.clone(),
            database: None,
            origin: origins.and_then(|it| it.open(0, &self.key, record)),
            find_leader: None,
            patience: READ_TIMEOUT,
        };
        ValueReader::of_pages(value, &readers.pages, range)
    }
}

struct Download {
    object: Object,
    /// The bytes that have not been read yet.
    rest: Range<u64>,
    /// The reader of `rest`, if there is one. It holds a part of the buffer budget.
    reader: Option<ValueReader>,
    pieces: vec::IntoIter<Bytes>,
}

impl Download {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.pieces.len() == 0 {
            self.refill().await?;
        }
        Ok(self.pieces.next().map(|piece| (piece, self)))
    }

    /// Reads the next pieces, if any are left.
    async fn refill(&mut self) -> Result<(), ReadFailure> {
        let mut retry = ReadRetry::default();
        while self.pieces.len() == 0 && !self.rest.is_empty() {
            match self.read().await {
                Ok(pieces) => {
                    self.rest.start += pieces.iter().map(|it| it.len() as u64).sum::<u64>();
                    self.pieces = pieces.into_iter();
                }
                Err(error) => Box::pin(self.relocate(error, &mut retry)).await?,
            }
        }
        Ok(())
    }

    async fn read(&mut self) -> Result<Vec<Bytes>, Error> {
        let reader = self.reader.take();
        if self.must_release_budget() {
            drop(reader);
            return Box::pin(self.read_window()).await;
        }
        let mut reader = reader.unwrap_or_else(|| self.object.reader(self.rest.clone()));
        let pieces = next_pieces(&mut reader).await?;
        self.reader = Some(reader);
        Ok(pieces)
    }

    /// Returns whether the download must hold none of the budget while it waits for its client.
    /// Slow clients could otherwise hold all of it, and stop all others.
    fn must_release_budget(&self) -> bool {
        let budget = self.object.readers.leader.budget();
        // An origin without ranges would send the object again for each window.
        let is_sequential = |it: &Record| it.origin.is_some() && !it.has_ranges();
        budget.used() > budget.capacity() / 2
            && !self
                .object
                .located()
                .record
                .as_deref()
                .is_some_and(is_sequential)
    }

    /// Copies the bytes up to the next multiple of [`WINDOW_BYTES`] out of the budget.
    async fn read_window(&mut self) -> Result<Vec<Bytes>, Error> {
        let start = self.rest.start;
        let end = (start + 1)
            .next_multiple_of(WINDOW_BYTES)
            .min(self.rest.end);
        let (mut reader, mut window) = (self.object.reader(start..end), Vec::new());
        while reader.remaining() > 0 {
            let pieces = next_pieces(&mut reader).await?;
            window.reserve_exact((end - start) as usize - window.len());
            pieces.iter().for_each(|it| window.extend_from_slice(it));
        }
        Ok(vec![window.into()])
    }

    /// Finds the same version again after reading it has failed.
    async fn relocate(&mut self, error: Error, retry: &mut ReadRetry) -> Result<(), ReadFailure> {
        let is_lost = matches!(error, Error::Lost { .. });
        // A paged reader has done its own retries.
        if !is_lost && self.object.located().record.is_some() {
            return Err(error.into());
        }
        let object = &self.object;
        let current = Object::find(&object.readers, &object.key, 0..0).await?;
        let current = current.filter(|it| it.located().version == object.located().version);
        let current = current.ok_or(ReadFailure::Replaced)?;
        let (before, now) = (object.located(), current.located());
        let failure = if !is_lost {
            error.into()
        } else if (before.write, &before.members) == (now.write, &now.members) {
            // Chunks are missing, and the leader may not have noticed yet.
            ReadError::Transient(error)
        } else {
            ReadError::Replaced(error)
        };
        retry.wait(failure).await?;
        self.object = current;
        Ok(())
    }
}

/// Returns the next pieces of a reader that has bytes left.
async fn next_pieces(reader: &mut ValueReader) -> Result<Vec<Bytes>, Error> {
    // A slow origin is not an error. Its client detects silence.
    let pieces = if reader.is_paged() {
        reader.next().await?
    } else {
        let read = time::timeout(READ_TIMEOUT, reader.next()).await;
        read.map_err(|_| Error::TimedOut("no data received for the value".into()))??
    };
    pieces.ok_or_else(|| Error::Protocol("the value ended early".into()))
}
