//! A value that is read piece by piece.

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
use infinicache_engine::{Error as EngineError, Reader};
use infinicache_remote::{LocatedValue, Proxy};
use tokio::{
    io::{AsyncBufRead, AsyncRead, ReadBuf},
    time,
};

use crate::{error::Error, metadata::Metadata};

/// A value on its way to this process: a [`Stream`] of its bytes, and an [`AsyncRead`].
///
/// Pieces come in order, and a few are on their way before they are asked for.
/// Each piece counts against the client's budget for as long as anything refers
/// to it: let go of it before long.
pub struct Download {
    metadata: Metadata,
    range: Range<u64>,
    pub(crate) pieces: DownloadPieces,
}

/// The pieces that a [`Download`] has not returned yet. Public only for its deprecated `next`.
#[doc(hidden)]
pub struct DownloadPieces {
    /// Never empty ones.
    stream: BoxStream<'static, Result<Bytes, Error>>,
    /// Of the piece that a reader has begun.
    rest: Bytes,
}

impl Download {
    /// Waits for the first stripe, so that nothing is promised that cannot be read.
    pub(crate) async fn begin(
        proxy: Proxy,
        found: LocatedValue,
        metadata: Metadata,
        range: Range<u64>,
        deadline: Duration,
    ) -> Result<Self, EngineError> {
        let start = range.start.min(metadata.size);
        let mut reading = StripeReading {
            reader: Reader::new(proxy, found, range),
            pieces: VecDeque::new(),
            deadline,
        };
        let end = start + reading.reader.remaining();
        reading.fill().await?;
        Ok(Self {
            metadata,
            range: start..end,
            pieces: DownloadPieces {
                stream: stream::try_unfold(reading, StripeReading::next).boxed(),
                rest: Bytes::new(),
            },
        })
    }

    /// What is known of the whole value, whatever part of it this is.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Which bytes of the value it gives in all.
    pub fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    /// The next piece, never empty; `None` at the end.
    ///
    /// # Errors
    ///
    /// [`Lost`](crate::ErrorKind::Lost), [`Unreachable`](crate::ErrorKind::Unreachable) or
    /// [`TimedOut`](crate::ErrorKind::TimedOut); the download is of no use then.
    pub async fn try_next(&mut self) -> Result<Option<Bytes>, Error> {
        TryStreamExt::try_next(self).await
    }

    /// All that is left of it, in one buffer, which does not count against the budget.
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
    /// As of [`try_next`](Self::try_next), and [`NoRoom`](crate::ErrorKind::NoRoom) if there is no such
    /// buffer.
    pub async fn bytes(mut self) -> Result<Bytes, Error> {
        let mut whole = buffer(self.range.end - self.range.start).map_err(Error::of)?;
        while let Some(piece) = self.try_next().await? {
            whole.extend_from_slice(&piece);
        }
        Ok(whole.into())
    }
}

/// A buffer that cannot be had is an error, not the end of the process.
pub(crate) fn buffer(length: u64) -> Result<Vec<u8>, EngineError> {
    let mut buffer = Vec::new();
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    let too_long = |_| EngineError::OutOfMemory("this process cannot hold the value".into());
    buffer.try_reserve_exact(length).map_err(too_long)?;
    Ok(buffer)
}

/// Stripes of a value, and the pieces of one.
struct StripeReading {
    reader: Reader<Proxy>,
    pieces: VecDeque<Bytes>,
    deadline: Duration,
}

impl StripeReading {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Error> {
        if self.pieces.is_empty() {
            self.fill().await.map_err(Error::of)?;
        }
        Ok(self.pieces.pop_front().map(|piece| (piece, self)))
    }

    async fn fill(&mut self) -> Result<(), EngineError> {
        let coming = time::timeout(self.deadline, self.reader.next()).await;
        let late = |_| EngineError::TimedOut("the value did not come".into());
        self.pieces
            .extend(coming.map_err(late)??.into_iter().flatten());
        Ok(())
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
        let there = ready!(self.as_mut().poll_fill_buf(context))?;
        let length = there.len().min(buffer.remaining());
        buffer.put_slice(&there[..length]);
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
