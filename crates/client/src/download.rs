//! Streaming reads.

use std::{
    collections::VecDeque,
    fmt, io, mem,
    ops::Range,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};
use futures_util::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use infinicache_engine::Error as EngineError;
use infinicache_remote::{LeaderClient, LocatedValue, ValueReader};
use tokio::{
    io::{AsyncBufRead, AsyncRead, ReadBuf},
    time,
};

use crate::{
    error::{Error, ErrorKind},
    metadata::Metadata,
    relocate::Relocator,
};

/// A streaming read of a value, returned by [`Client::open`](crate::Client::open).
///
/// Implements [`Stream`], [`AsyncRead`] and [`AsyncBufRead`]. Pieces arrive in order, and a few are
/// prefetched. Each piece counts against the client's [budget](crate::ClientOptions::budget) until
/// its last reference is dropped, so do not hold on to pieces.
///
/// All pieces belong to one version of the value. After a failover, the download continues where it
/// was if the key still has that version.
pub struct Download {
    metadata: Metadata,
    range: Range<u64>,
    pub(crate) pieces: DownloadPieces,
}

/// The pieces that a [`Download`] has not returned yet. Public only for its deprecated `next`.
#[doc(hidden)]
pub struct DownloadPieces {
    /// Never yields an empty piece.
    stream: BoxStream<'static, Result<Bytes, Error>>,
    /// The unread remainder of the current piece.
    rest: Bytes,
}

impl Download {
    /// Starts a download. Waits for the first stripe, so that an unreadable value fails here.
    pub(crate) async fn begin(
        proxy: &LeaderClient,
        key: &[u8],
        found: &LocatedValue,
        metadata: Metadata,
        range: Range<u64>,
        deadline: Duration,
    ) -> Result<Self, EngineError> {
        let start = range.start.min(metadata.size);
        let mut reader = ValueReader::new(proxy, key, found, range, deadline);
        let end = start + reader.remaining();
        let reading = StripeStream {
            pieces: next_pieces(&mut reader, deadline).await?.into(),
            proxy: proxy.clone(),
            key: key.into(),
            found: found.clone(),
            reader,
            end,
            deadline,
        };
        Ok(Self {
            metadata,
            range: start..end,
            pieces: DownloadPieces {
                stream: stream::try_unfold(reading, StripeStream::next).boxed(),
                rest: Bytes::new(),
            },
        })
    }

    /// Returns the metadata of the entire value, even if only a range is being read.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Returns the byte range that this download covers, including bytes already read.
    pub fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    /// Returns the next piece, or `None` at the end. Pieces are never empty.
    ///
    /// # Errors
    ///
    /// Returns [`Lost`](crate::ErrorKind::Lost), [`Unreachable`](crate::ErrorKind::Unreachable) or
    /// [`TimedOut`](crate::ErrorKind::TimedOut). The download cannot continue after an error.
    pub async fn try_next(&mut self) -> Result<Option<Bytes>, Error> {
        TryStreamExt::try_next(self).await
    }

    /// Reads all remaining bytes into one buffer, which does not count against the budget.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// client.put("greeting", "hello").await?;
    /// let download = client.open("greeting").await?;
    /// let version = download.metadata().version;
    /// assert_eq!(download.bytes().await?, "hello");
    /// # assert_eq!(version, client.stat("greeting").await?.version);
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`try_next`](Self::try_next), or [`NoRoom`](crate::ErrorKind::NoRoom)
    /// if the buffer cannot be allocated.
    pub async fn bytes(mut self) -> Result<Bytes, Error> {
        let mut value =
            try_allocate(self.range.end - self.range.start).map_err(Error::from_engine)?;
        while let Some(piece) = self.try_next().await? {
            value.extend_from_slice(&piece);
        }
        Ok(value.into())
    }
}

/// Allocates a buffer for `length` bytes. Returns an error instead of aborting if that fails.
pub(crate) fn try_allocate(length: u64) -> Result<Vec<u8>, EngineError> {
    let mut buffer = Vec::new();
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    let failed = |_| EngineError::OutOfMemory(format!("failed to allocate {length} bytes"));
    buffer.try_reserve_exact(length).map_err(failed)?;
    Ok(buffer)
}

/// Returns the next pieces of `reader`, or none at its end.
pub(crate) async fn next_pieces(
    reader: &mut ValueReader,
    deadline: Duration,
) -> Result<Vec<Bytes>, EngineError> {
    let pieces = time::timeout(deadline, reader.next()).await;
    let timed_out = |_| EngineError::TimedOut("no data received for the value".into());
    Ok(pieces.map_err(timed_out)??.unwrap_or_default())
}

/// A stripe reader and the pieces of the current stripe that have not been returned yet.
struct StripeStream {
    proxy: LeaderClient,
    key: Box<[u8]>,
    found: LocatedValue,
    reader: ValueReader,
    /// The offset at which the download ends.
    end: u64,
    pieces: VecDeque<Bytes>,
    deadline: Duration,
}

impl StripeStream {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Error> {
        if self.pieces.is_empty() {
            self.pieces = self.read().await?.into();
        }
        Ok(self.pieces.pop_front().map(|piece| (piece, self)))
    }

    /// Reads the next pieces, from the value's new location if the old one fails.
    async fn read(&mut self) -> Result<Vec<Bytes>, Error> {
        let rest = self.end - self.reader.remaining()..self.end;
        let mut relocator = Relocator::new(&self.proxy, &self.key, self.deadline);
        loop {
            let error = match next_pieces(&mut self.reader, self.deadline).await {
                Ok(pieces) => return Ok(pieces),
                Err(error) => error,
            };
            self.found = match relocator.after(&self.found, error).await {
                Ok(found) if found.located().version == self.found.located().version => found,
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {
                    let text = "the value was replaced or removed during the download";
                    return Err(Error::new(ErrorKind::Lost, text));
                }
            };
            self.reader = ValueReader::new(
                &self.proxy,
                &self.key,
                &self.found,
                rest.clone(),
                self.deadline,
            );
        }
    }
}

impl Stream for DownloadPieces {
    type Item = Result<Bytes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if !self.rest.is_empty() {
            return Poll::Ready(Some(Ok(mem::take(&mut self.rest))));
        }
        self.stream.poll_next_unpin(context)
    }
}

impl Stream for Download {
    type Item = Result<Bytes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.pieces.poll_next_unpin(context)
    }
}

impl AsyncBufRead for Download {
    fn poll_fill_buf(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let this = &mut self.get_mut().pieces;
        if this.rest.is_empty()
            && let Some(piece) = ready!(this.stream.poll_next_unpin(context))
        {
            this.rest = piece?;
        }
        Poll::Ready(Ok(&this.rest))
    }

    fn consume(mut self: Pin<&mut Self>, amount: usize) {
        self.pieces.rest.advance(amount);
    }
}

impl AsyncRead for Download {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let available = ready!(self.as_mut().poll_fill_buf(context))?;
        let length = available.len().min(buffer.remaining());
        buffer.put_slice(&available[..length]);
        self.consume(length);
        Poll::Ready(Ok(()))
    }
}

impl fmt::Debug for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Download")
            .field("metadata", &self.metadata)
            .field("range", &self.range)
            .finish_non_exhaustive()
    }
}
