//! Adapters that feed a reader or a stream into a put, with an idle timeout.

use std::{
    error,
    future::Future,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use infinicache_engine::{Pieces, Source};
use tokio::{
    io::{AsyncRead, ReadBuf},
    time::{self, Instant, Sleep},
};

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "timed out reading from the source")
}

/// A reader that fails if it produces no data for longer than `deadline`.
pub(crate) struct TimeoutReader<R> {
    reader: R,
    deadline: Duration,
    /// The idle timer, reset after each read.
    stalled: Pin<Box<Sleep>>,
}

impl<R> TimeoutReader<R> {
    pub(crate) fn new(reader: R, deadline: Duration) -> Self {
        let stalled = Box::pin(time::sleep(deadline));
        Self {
            reader,
            deadline,
            stalled,
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for TimeoutReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(read) = Pin::new(&mut self.reader).poll_read(context, buffer) {
            let deadline = Instant::now() + self.deadline;
            self.stalled.as_mut().reset(deadline);
            return Poll::Ready(read);
        }
        ready!(self.stalled.as_mut().poll(context));
        Poll::Ready(Err(timed_out()))
    }
}

/// A [`Source`] over a stream of pieces of any length. Each must arrive within `deadline`.
pub(crate) struct StreamSource<S> {
    stream: Pin<Box<S>>,
    pieces: Pieces,
    deadline: Duration,
}

impl<S> StreamSource<S> {
    pub(crate) fn new(stream: S, deadline: Duration) -> Self {
        Self {
            stream: Box::pin(stream),
            pieces: Pieces::default(),
            deadline,
        }
    }
}

impl<S, B, E> Source for StreamSource<S>
where
    S: Stream<Item = Result<B, E>> + Send,
    B: Into<Bytes>,
    E: Into<Box<dyn error::Error + Send + Sync>>,
{
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        while self.pieces.len() < length {
            let next = time::timeout(self.deadline, self.stream.try_next()).await;
            let Some(piece) = next.map_err(|_| timed_out())?.map_err(io::Error::other)? else {
                break;
            };
            self.pieces.extend([piece.into()]);
        }
        Ok(self.pieces.take(length))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use tokio::io::AsyncWriteExt;

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn reader_times_out_only_when_idle() {
        let (reader, mut writer) = tokio::io::duplex(16);
        let mut source = infinicache_engine::Stream(TimeoutReader::new(reader, DEADLINE));
        let writing = tokio::spawn(async move {
            for _ in 0..5 {
                time::sleep(DEADLINE - Duration::from_secs(1)).await;
                writer.write_all(b"x").await.unwrap();
            }
            writer
        });
        assert_eq!(source.read(5).await.unwrap(), "xxxxx");
        let _open = writing.await.unwrap();
        let stalled = source.read(1).await.unwrap_err();
        assert_eq!(stalled.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn stream_is_rechunked_and_times_out_when_idle() {
        let pieces = ["ab", "", "cde"].map(Ok::<_, io::Error>);
        let stream = futures_util::StreamExt::chain(stream::iter(pieces), stream::pending());
        let mut source = StreamSource::new(stream, DEADLINE);
        assert_eq!(source.read(4).await.unwrap(), "abcd");
        let stalled = source.read(2).await.unwrap_err();
        assert_eq!(stalled.kind(), io::ErrorKind::TimedOut);
    }
}
