//! The bodies of requests and responses.

use std::{
    fmt, io, mem,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    StreamExt,
    future::poll_fn,
    stream::{self, BoxStream},
};
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use prometheus_client::metrics::counter::Counter;
use tokio::time;

use crate::active_request::ActiveRequest;

/// A stream of bytes that may fail.
pub type ByteStream = BoxStream<'static, io::Result<Bytes>>;

/// The body of a response.
#[derive(Default)]
pub struct Body {
    content: Content,
    /// Keeps the request counted until the body has been sent.
    request: Option<ActiveRequest>,
}

enum Content {
    Full(Bytes),
    /// A stream, and the number of bytes that it has yet to yield if that is known.
    Stream(ByteStream, Option<u64>),
}

impl Default for Content {
    fn default() -> Self {
        Self::Full(Bytes::new())
    }
}

impl Body {
    /// Returns a body that streams `length` bytes, or is chunked if that is `None`. An error of the
    /// stream closes the connection, so the client cannot take the body for complete.
    pub fn stream(stream: ByteStream, length: Option<u64>) -> Self {
        Self {
            content: Content::Stream(stream, length),
            request: None,
        }
    }

    /// Returns all bytes in new memory, which holds nothing of the buffer budget. The caller bounds their size.
    ///
    /// # Errors
    ///
    /// Fails if the stream does.
    pub async fn copy(self) -> io::Result<Bytes> {
        match self.content {
            Content::Full(bytes) => Ok(Bytes::copy_from_slice(&bytes)),
            Content::Stream(mut stream, length) => {
                let mut bytes = Vec::with_capacity(length.unwrap_or(0) as usize);
                while let Some(piece) = stream.next().await {
                    bytes.extend_from_slice(&piece?);
                }
                Ok(bytes.into())
            }
        }
    }

    pub(crate) fn count_as(&mut self, request: ActiveRequest) {
        self.request = Some(request);
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        Self {
            content: Content::Full(bytes),
            request: None,
        }
    }
}

impl From<String> for Body {
    fn from(text: String) -> Self {
        Bytes::from(text).into()
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let piece = match &mut self.content {
            Content::Full(bytes) if bytes.is_empty() => None,
            Content::Full(bytes) => Some(mem::take(bytes)),
            Content::Stream(stream, remaining) => {
                let piece = ready!(stream.poll_next_unpin(context)).transpose()?;
                if let (Some(piece), Some(remaining)) = (&piece, remaining) {
                    *remaining = remaining.saturating_sub(piece.len() as u64);
                }
                piece
            }
        };
        if let (Some(piece), Some(request)) = (&piece, &mut self.request) {
            request.record_sent(piece.len());
        }
        Poll::Ready(piece.map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.size_hint().exact() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Content::Stream(_, length) => length.map(SizeHint::with_exact).unwrap_or_default(),
        }
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Body({:?})", self.size_hint().exact())
    }
}

/// Returns the bytes of a request. The stream fails with [`io::ErrorKind::TimedOut`] if the client
/// sends nothing for `timeout`, and with [`io::ErrorKind::UnexpectedEof`] if the body is incomplete.
/// It sets `polled` when it is read, unless it is empty.
pub(crate) fn of_request(
    body: Incoming,
    timeout: Duration,
    received: Counter,
    polled: Option<Arc<AtomicBool>>,
) -> ByteStream {
    if body.is_end_stream() {
        return stream::empty().boxed();
    }
    let next = move |(mut body, received): (Incoming, Counter)| async move {
        loop {
            let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context));
            let Some(frame) = time::timeout(timeout, frame).await? else {
                return Ok(None);
            };
            let frame = frame.map_err(|it| io::Error::new(io::ErrorKind::UnexpectedEof, it))?;
            if let Ok(piece) = frame.into_data() {
                received.inc_by(piece.len() as u64);
                return Ok(Some((piece, (body, received))));
            }
        }
    };
    let read = move |state| {
        polled.iter().for_each(|it| it.store(true, Relaxed));
        next(state)
    };
    stream::try_unfold((body, received), read).fuse().boxed()
}
