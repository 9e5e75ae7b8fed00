//! Streaming reads.

use std::{
    collections::VecDeque,
    fmt, io, mem,
    ops::Range,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use futures_util::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use infinicache_host::boxed;
use infinicache_remote::{ReadFailure, ValueReader, try_allocate};
use tokio::io::{AsyncBufRead, AsyncRead, ReadBuf};

use crate::{
    error::{Error, ErrorKind},
    metadata::Metadata,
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
    #[boxed]
    pub(crate) async fn begin(
        mut reader: ValueReader,
        metadata: Metadata,
    ) -> Result<Self, ReadFailure> {
        let range = reader.rest();
        let reading = StripeStream {
            pieces: reader.next().await?.into(),
            reader,
        };
        Ok(Self {
            metadata,
            range,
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

/// A reader and the pieces of the current stripe that have not been returned yet.
struct StripeStream {
    reader: ValueReader,
    pieces: VecDeque<Bytes>,
}

impl StripeStream {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Error> {
        if self.pieces.is_empty() {
            let pieces = self.reader.next().await.map_err(|failure| match failure {
                ReadFailure::Failed(error) => Error::from_engine(error),
                ReadFailure::Replaced(_) | ReadFailure::Removed => {
                    let text = "the value was replaced or removed during the download";
                    Error::new(ErrorKind::Lost, text)
                }
            })?;
            self.pieces = pieces.into();
        }
        Ok(self.pieces.pop_front().map(|piece| (piece, self)))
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
