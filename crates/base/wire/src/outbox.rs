//! A queue of outgoing frames that is drained by vectored writes.

use std::io::IoSlice;

use bytes::Buf;

use crate::frame::{Frame, HEADER_LEN};

/// A queue of outgoing frames, exposed as one [`Buf`].
///
/// Payloads are never copied: a vectored write reads headers and payloads in place. A payload is
/// dropped as soon as its last byte has been written.
#[derive(Debug, Default)]
pub struct Outbox(crate::write_queue::Outbox<[u8; HEADER_LEN]>);

impl Outbox {
    /// Creates an empty queue.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends a frame.
    pub fn push(&mut self, frame: Frame) {
        self.0.push(frame.header.encode(), frame.payload);
    }

    /// Returns the number of frames that have not been fully written.
    pub fn frames(&self) -> usize {
        self.0.len()
    }
}

impl Buf for Outbox {
    fn remaining(&self) -> usize {
        self.0.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.0.chunk()
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.0.chunks_vectored(slices)
    }

    fn advance(&mut self, count: usize) {
        self.0.advance(count);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::frame::{Header, Kind};

    #[test]
    fn frame_is_counted_until_fully_written() {
        let frame = |payload| Frame::new(Header::of(Kind::Put), Bytes::from_static(payload));
        let mut outbox = Outbox::new();
        outbox.push(frame(b"one"));
        outbox.push(frame(b""));
        assert_eq!(outbox.remaining(), 2 * HEADER_LEN + 3);
        assert_eq!(outbox.chunk(), frame(b"one").header.encode());
        outbox.advance(HEADER_LEN + 2);
        assert_eq!((outbox.chunk(), outbox.frames()), (&b"e"[..], 2));
        outbox.advance(1 + HEADER_LEN - 1);
        assert_eq!(outbox.frames(), 1);
        outbox.advance(1);
        assert_eq!(outbox.frames(), 0);
    }
}
