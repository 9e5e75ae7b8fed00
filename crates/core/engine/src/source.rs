//! Sources of the bytes of a value that is being written.

use std::{collections::VecDeque, future::Future, io};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use infinicache_host::blank;
use infinicache_wire::write_reference::WriteReference;
use tokio::io::{AsyncRead, AsyncReadExt};

/// An asynchronous source of a value's bytes.
pub trait Source: Send {
    /// Reads the next `length` bytes. Returns fewer only at the end of the value.
    fn read(&mut self, length: usize) -> impl Future<Output = io::Result<Bytes>> + Send;

    /// Returns the write that holds the value if another process has already sent its units to the
    /// nodes. In that case there is nothing to read.
    fn sent(&self) -> Option<&WriteReference> {
        None
    }
}

/// The dyn compatible form of [`Source`], so that a write is not compiled again for each source. It
/// only reads, so check [`Source::sent`] first.
pub trait DynSource: Send {
    /// Calls [`Source::read`].
    fn read_boxed(&mut self, length: usize) -> BoxFuture<'_, io::Result<Bytes>>;
}

impl<S: Source> DynSource for S {
    fn read_boxed(&mut self, length: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(self.read(length))
    }
}

impl Source for dyn DynSource + '_ {
    fn read(&mut self, length: usize) -> impl Future<Output = io::Result<Bytes>> + Send {
        self.read_boxed(length)
    }
}

impl<S: Source + ?Sized> Source for &mut S {
    fn read(&mut self, length: usize) -> impl Future<Output = io::Result<Bytes>> + Send {
        S::read(self, length)
    }

    fn sent(&self) -> Option<&WriteReference> {
        S::sent(self)
    }
}

/// Reads from an in-memory value without copying.
impl Source for Bytes {
    async fn read(&mut self, length: usize) -> io::Result<Self> {
        Ok(self.split_to(length.min(self.len())))
    }
}

/// Returns `most` zeros, or 256 KiB of them if that is less, without allocating.
pub fn zeros(most: u64) -> Bytes {
    static ZEROS: [u8; 256 << 10] = [0; 256 << 10];
    let length = most.min(ZEROS.len() as u64) as usize;
    Bytes::from_static(blank::bytes(length).unwrap_or(&ZEROS[..length]))
}

/// A [`Source`] that reads each piece from an [`AsyncRead`] directly into a new buffer.
#[derive(Debug)]
pub struct Stream<R>(pub R);

impl<R: AsyncRead + Unpin + Send> Source for Stream<R> {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        use bytes::BufMut;
        let mut piece = BytesMut::with_capacity(length);
        while piece.len() < length {
            let rest = length - piece.len();
            if self.0.read_buf(&mut (&mut piece).limit(rest)).await? == 0 {
                break;
            }
        }
        Ok(piece.freeze())
    }
}

/// A byte queue that accepts pieces of any length and returns pieces of a requested length.
#[derive(Debug, Default)]
pub struct Pieces {
    pieces: VecDeque<Bytes>,
    length: usize,
}

impl Pieces {
    /// Returns the number of queued bytes.
    pub fn len(&self) -> usize {
        self.length
    }

    /// Returns whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Appends pieces.
    pub fn extend(&mut self, pieces: impl IntoIterator<Item = Bytes>) {
        for piece in pieces {
            self.length += piece.len();
            self.pieces.push_back(piece);
        }
    }

    /// Removes up to `length` bytes from the front. Copies only if they span several pieces.
    pub fn take(&mut self, length: usize) -> Bytes {
        let length = length.min(self.length);
        self.length -= length;
        let mut taken = BytesMut::new();
        while let Some(piece) = self.pieces.front_mut() {
            let part = piece.split_to(piece.len().min(length - taken.len()));
            if piece.is_empty() {
                self.pieces.pop_front();
            }
            if taken.is_empty() && part.len() == length {
                return part;
            }
            if taken.is_empty() {
                taken.reserve(length);
            }
            taken.extend_from_slice(&part);
            if taken.len() == length {
                break;
            }
        }
        taken.freeze()
    }
}

impl Source for Pieces {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        Ok(self.take(length))
    }
}

/// A source that yields bytes already read ahead, followed by the rest of the original source.
#[derive(Debug)]
pub(crate) struct Chained<S> {
    pub(crate) head: Bytes,
    pub(crate) tail: S,
}

impl<S: Source> Source for Chained<S> {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        if self.head.is_empty() {
            return self.tail.read(length).await;
        }
        // The head consists of full stripes, so in practice a piece never spans head and tail.
        let head = self.head.split_to(length.min(self.head.len()));
        if head.len() == length {
            return Ok(head);
        }
        let tail = self.tail.read(length - head.len()).await?;
        Ok([head, tail].concat().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_copied_only_when_joined() {
        let value: Vec<u8> = (0..100).collect();
        let whole = Bytes::from(value.clone());
        let mut pieces = Pieces::default();
        pieces.extend([whole.slice(..60), Bytes::new(), whole.slice(60..)]);
        let first = pieces.take(50);
        assert_eq!(first.as_ptr(), whole.as_ptr());
        assert_eq!(first, value[..50]);
        assert_eq!(pieces.take(20), value[50..70]);
        assert_eq!((pieces.len(), pieces.take(0).len()), (30, 0));
        assert_eq!(pieces.take(100), value[70..]);
        assert!(pieces.is_empty() && pieces.take(1).is_empty());
    }

    #[tokio::test]
    async fn reads_are_full_length_until_the_end() {
        let value: Vec<u8> = (0..100).collect();
        let mut stream = Stream(&value[..]);
        assert_eq!(stream.read(60).await.unwrap(), value[..60]);
        assert_eq!(stream.read(60).await.unwrap(), value[60..]);
        assert_eq!(stream.read(60).await.unwrap(), b""[..]);

        let mut chained = Chained {
            head: Bytes::from(value[..50].to_vec()),
            tail: Stream(&value[50..]),
        };
        assert_eq!(chained.read(30).await.unwrap(), value[..30]);
        assert_eq!(chained.read(30).await.unwrap(), value[30..60]);
        assert_eq!(chained.read(90).await.unwrap(), value[60..]);
    }
}
