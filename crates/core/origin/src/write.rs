//! The body and the errors of a write to an origin.

use std::io;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream::BoxStream};
use hyper::{HeaderMap, body::Frame};

use crate::error::OriginError;

/// The body of a request. The origin gets its last bytes only if it ends without an error.
pub type UploadBody = BoxStream<'static, io::Result<Bytes>>;

/// An error from a write. `E` is the error of its body.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError<E> {
    /// The body failed. Nothing was stored.
    #[error("{0}")]
    Body(E),
    /// The body does not have the announced length or trailer. Nothing was stored.
    #[error("the body does not have the announced length or trailer")]
    IncompleteBody,
    /// The origin cannot have an object with this key.
    #[error("the origin cannot have an object with this key")]
    InvalidKey,
    /// The condition of a write to a directory does not hold. Nothing was stored.
    #[error("the condition does not hold")]
    ConditionFailed,
    /// The origin does not support this operation.
    #[error("the origin does not support this write")]
    Unsupported,
    /// The origin failed before it had the whole request, or refused its form. Nothing was stored.
    #[error(transparent)]
    Refused(OriginError),
    /// The origin failed. The write may have taken effect.
    #[error(transparent)]
    Origin(#[from] OriginError),
}

/// A body that releases its last piece only after it has ended without an error. A checksum fails
/// only after the last byte, and by then an origin would have stored the object.
pub(crate) struct CheckedBody<S> {
    /// `None` after the end.
    frames: Option<S>,
    remaining: u64,
    /// Complete once the last piece has been returned.
    pub(crate) trailers: HeaderMap,
}

impl<E, S: Stream<Item = Result<Frame<Bytes>, E>> + Unpin> CheckedBody<S> {
    pub(crate) fn new(frames: S, length: u64) -> Self {
        Self {
            frames: Some(frames),
            remaining: length,
            trailers: HeaderMap::new(),
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.frames.is_none()
    }

    /// Returns the next piece. It is empty only at the end.
    pub(crate) async fn next(&mut self) -> Result<Bytes, WriteError<E>> {
        let mut last = Bytes::new();
        while let Some(frames) = &mut self.frames {
            let frame = frames.try_next().await.map_err(WriteError::Body)?;
            match frame.map(Frame::into_data) {
                Some(Ok(piece)) if piece.is_empty() => {}
                Some(Ok(piece)) => {
                    let remaining = self.remaining.checked_sub(piece.len() as u64);
                    self.remaining = remaining.ok_or(WriteError::IncompleteBody)?;
                    if self.remaining > 0 {
                        return Ok(piece);
                    }
                    last = piece;
                }
                Some(Err(frame)) => self.trailers = frame.into_trailers().unwrap_or_default(),
                None if self.remaining > 0 => return Err(WriteError::IncompleteBody),
                None => self.frames = None,
            }
        }
        Ok(last)
    }
}
