//! Feeds the body of a request into a write.

use std::{io, pin::pin, time::Duration};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_engine::{Budget, Source};
use infinicache_host::clock;

use crate::body::ByteStream;

/// The number of bytes that are read before a write is opened, so that a client which stalls
/// immediately holds nothing but them.
const HEAD_BYTES: usize = 256 << 10;

/// How long a body may take for that many further bytes while the budget is used up. A write holds
/// a stripe of it, so without this limit a hundred slow clients would stop all others.
const SLOW_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct BodySource {
    body: ByteStream,
    /// The unread part of the first bytes.
    head: Bytes,
    /// The unread part of the last piece.
    rest: Bytes,
    /// The budget that the write holds a part of.
    budget: Budget,
    was_read: bool,
}

impl BodySource {
    /// Waits for the start of `body`, which has `size` bytes if that is known.
    pub(crate) async fn new(
        body: ByteStream,
        size: Option<u64>,
        budget: Budget,
    ) -> io::Result<Self> {
        let (body, head, rest) = (body.fuse().boxed(), Bytes::new(), Bytes::new());
        let mut source = Self {
            body,
            head,
            rest,
            budget,
            was_read: false,
        };
        let length = size.unwrap_or(u64::MAX).min(HEAD_BYTES as u64) as usize;
        let mut head = BytesMut::with_capacity(length);
        source.fill(&mut head, length).await?;
        source.head = head.freeze();
        Ok(source)
    }

    /// Returns the whole body, unless the write has taken some of it.
    pub(crate) fn into_unread(self) -> Option<ByteStream> {
        let start = [self.head, self.rest]
            .into_iter()
            .filter(|piece| !piece.is_empty());
        (!self.was_read).then(|| stream::iter(start).map(Ok).chain(self.body).boxed())
    }

    /// Appends to `buffer` until it has `length` bytes or the body ends. Pieces are copied as they
    /// arrive, because each one keeps a much larger receive buffer alive.
    async fn fill(&mut self, buffer: &mut BytesMut, length: usize) -> io::Result<()> {
        while buffer.len() < length {
            if self.rest.is_empty() {
                self.rest = Bytes::new();
                match self.body.try_next().await? {
                    Some(piece) => self.rest = piece,
                    None => break,
                }
            }
            let taken = self.rest.len().min(length - buffer.len());
            buffer.extend_from_slice(&self.rest.split_to(taken));
        }
        Ok(())
    }
}

/// Reads all of `body`, which must have `length` bytes.
pub(crate) async fn read_exactly(
    body: ByteStream,
    length: usize,
    budget: &Budget,
) -> io::Result<Bytes> {
    let mut source = BodySource::new(body, Some(0), budget.clone()).await?;
    let value = source.read(length).await?;
    if value.len() < length {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the body is shorter than its declared size",
        ));
    }
    // This also lets the body verify its hashes.
    if source.read(1).await?.is_empty() {
        Ok(value)
    } else {
        Err(too_long())
    }
}

pub(crate) fn too_long() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the body is longer than its declared size",
    )
}

impl Source for BodySource {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        self.was_read = true;
        if self.head.len() >= length {
            return Ok(self.head.split_to(length));
        } else if self.head.is_empty() && self.rest.len() >= length {
            return Ok(self.rest.split_to(length));
        }
        let (mut buffer, budget) = (BytesMut::with_capacity(length), self.budget.clone());
        buffer.extend_from_slice(&std::mem::take(&mut self.head));
        while buffer.len() < length {
            let goal = length.min(buffer.len() + HEAD_BYTES);
            {
                let mut filling = pin!(self.fill(&mut buffer, goal));
                while clock::within(SLOW_TIMEOUT, &mut filling)
                    .await
                    .transpose()?
                    .is_none()
                {
                    if budget.used() > budget.capacity() / 8 * 7 {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                }
            }
            if buffer.len() < goal {
                break;
            }
        }
        Ok(buffer.freeze())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_body_fails_only_while_the_budget_is_used_up() {
        let trickle = stream::repeat(()).then(async |()| {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok(Bytes::from_static(b"a"))
        });
        let budget = Budget::new(100);
        let mut source = BodySource::new(trickle.boxed(), Some(0), budget.clone())
            .await
            .unwrap();
        assert_eq!(source.read(10).await.unwrap().len(), 10);
        let _others = budget.reserve(90).await;
        assert_eq!(
            source.read(10).await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
    }

    proptest! {
        #[test]
        fn reads_have_the_requested_length(
            pieces in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..9), 0..9),
            (head, length) in (0..20u64, 1..12usize),
        ) {
            let body = stream::iter(pieces.clone()).map(|it| Ok(it.into())).fuse().boxed();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            let mut source = runtime.block_on(BodySource::new(body, Some(head), Budget::new(1))).unwrap();
            for expected in pieces.concat().chunks(length).chain([&[][..]]) {
                prop_assert_eq!(runtime.block_on(source.read(length)).unwrap(), expected);
            }
        }
    }
}
