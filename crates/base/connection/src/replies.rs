//! A client-side reply reader with a fixed-size buffer.
//!
//! Values are not buffered: their bytes are passed to a callback piece by piece, in place. A client
//! that only inspects or skips values can read any size in constant memory, without copying.

use std::io;

use infinicache_resp::reply::{Head, ReplyError};
use tokio::io::{AsyncRead, AsyncReadExt};

/// A reply reader, holding the bytes that have been received but not yet parsed.
#[derive(Debug)]
pub struct Replies {
    buffer: Box<[u8]>,
    start: usize,
    end: usize,
}

/// An error from receiving a reply.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The peer sent invalid RESP.
    #[error("protocol error: {0}")]
    Protocol(#[from] ReplyError),
    /// The socket failed or was closed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Replies {
    /// Creates a reader with a buffer of `size` bytes. A line that does not fit in the buffer fails
    /// with [`ReplyError::LineTooLong`].
    pub fn new(size: usize) -> Self {
        Self {
            buffer: vec![0; size].into(),
            start: 0,
            end: 0,
        }
    }

    /// Reads the head of the next reply. After a bulk string's head, call [`Self::value`] next.
    ///
    /// # Errors
    ///
    /// Fails on an I/O or protocol error. The connection is unusable afterwards.
    ///
    /// # Cancellation
    ///
    /// Cancel safe: received bytes are kept.
    pub async fn head(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
    ) -> Result<Head<'_>, ReceiveError> {
        let line = loop {
            match Head::read(self.received())? {
                Some((_, line)) => break line,
                None => self.fill(socket).await?,
            }
        };
        let line = self.start..self.start + line;
        self.start = line.end;
        Ok(Head::from_line(&self.buffer[line])?)
    }

    /// Reads a value of `length` bytes, passing each piece to `on_piece` as it arrives.
    ///
    /// # Errors
    ///
    /// See [`Self::head`].
    ///
    /// # Cancellation
    ///
    /// Not cancel safe: part of the value may have been consumed.
    pub async fn value(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        length: u64,
        mut on_piece: impl FnMut(&[u8]),
    ) -> Result<(), ReceiveError> {
        let mut rest = length;
        while rest > 0 {
            if self.start == self.end {
                self.fill(socket).await?;
            }
            let piece = rest.min(self.received().len() as u64) as usize;
            on_piece(&self.received()[..piece]);
            self.start += piece;
            rest -= piece as u64;
        }
        while self.received().len() < 2 {
            self.fill(socket).await?;
        }
        if !self.received().starts_with(b"\r\n") {
            return Err(ReplyError::Malformed.into());
        }
        self.start += 2;
        Ok(())
    }

    /// Reads a value of `target.len()` bytes into `target`. Bytes that have not been received yet go
    /// there directly from the socket.
    ///
    /// # Errors
    ///
    /// See [`Self::head`].
    ///
    /// # Cancellation
    ///
    /// Not cancel safe: part of the value may have been consumed.
    pub async fn value_into(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        target: &mut [u8],
    ) -> Result<(), ReceiveError> {
        let (first, rest) = target.split_at_mut(self.received().len().min(target.len()));
        first.copy_from_slice(&self.received()[..first.len()]);
        self.start += first.len();
        socket.read_exact(rest).await?;
        self.value(socket, 0, |_| {}).await
    }

    fn received(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Reads more bytes, after moving the unparsed ones to the start of the buffer.
    async fn fill(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> Result<(), ReceiveError> {
        self.buffer.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        if self.end == self.buffer.len() {
            return Err(ReplyError::LineTooLong.into());
        }
        match socket.read(&mut self.buffer[self.end..]).await? {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            count => {
                self.end += count;
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn value_larger_than_buffer_arrives_in_pieces() {
        let mut socket = b"$20\r\n0123456789"
            .chain(&b"0123456789\r"[..])
            .chain(&b"\n:1\r\n$-1"[..])
            .chain(&b"\r\n"[..]);
        let mut replies = Replies::new(12);
        assert_eq!(replies.head(&mut socket).await.unwrap(), Head::Bulk(20));
        let mut received = Vec::new();
        let collect = |piece: &[u8]| received.extend_from_slice(piece);
        replies.value(&mut socket, 20, collect).await.unwrap();
        assert_eq!(received, b"0123456789".repeat(2));
        assert_eq!(replies.head(&mut socket).await.unwrap(), Head::Integer(1));
        assert_eq!(replies.head(&mut socket).await.unwrap(), Head::Null);
        let ended = replies.head(&mut socket).await;
        assert!(
            matches!(ended, Err(ReceiveError::Io(error)) if error.kind() == io::ErrorKind::UnexpectedEof)
        );
    }

    #[tokio::test]
    async fn value_is_read_into_the_target() {
        let mut socket: &[u8] = b"$20\r\n01234567890123456789\r\n$1\r\nx\r\n:1\r\n";
        let mut replies = Replies::new(12);
        for expected in [&b"01234567890123456789"[..], b"x"] {
            let head = replies.head(&mut socket).await.unwrap();
            assert_eq!(head, Head::Bulk(expected.len() as u64));
            let mut target = vec![0; expected.len()];
            replies.value_into(&mut socket, &mut target).await.unwrap();
            assert_eq!(target, expected);
        }
        assert_eq!(replies.head(&mut socket).await.unwrap(), Head::Integer(1));
    }

    #[tokio::test]
    async fn missing_line_ending_is_rejected() {
        let mut socket: &[u8] = b"$2\r\n12345";
        let mut replies = Replies::new(100);
        assert_eq!(replies.head(&mut socket).await.unwrap(), Head::Bulk(2));
        let value = replies.value(&mut socket, 2, |_| {}).await;
        assert!(matches!(
            value,
            Err(ReceiveError::Protocol(ReplyError::Malformed))
        ));
        let mut replies = Replies::new(10);
        let endless = replies.head(&mut &[b'+'; 11][..]).await;
        assert!(matches!(
            endless,
            Err(ReceiveError::Protocol(ReplyError::LineTooLong))
        ));
    }
}
