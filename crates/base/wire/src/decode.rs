//! Bytes to frames, without a copy of large payloads.
//!
//! The owner of the socket reads into [`Decoder::buffer`] and calls
//! [`Decoder::decode`] until it gives no more frames:
//!
//! ```text
//! loop {
//!     while let Some(frame) = decoder.decode()? { ... }
//!     socket.read_buf(&mut decoder.buffer()).await?;
//! }
//! ```
//!
//! Small frames are read many at a time and split off one shared buffer. A
//! large payload is read into a buffer of its own that becomes the payload. Large
//! frames come in rows, so near one only a glance is taken at what follows: enough
//! for a few small frames, and for a short read, which tells that the socket is
//! empty without another system call. Of a payload at most [`READ_AHEAD`] bytes are
//! copied, and in such a row a glance. A reader that [expects](Decoder::expect) a large
//! payload gets it with its header, in one read and without a copy.

use bytes::{Buf, BufMut, Bytes, BytesMut, buf::Limit};

use crate::{
    footprint::PAGE,
    frame::{Frame, FrameError, HEADER_LEN, Header, MAX_PAYLOAD},
};

/// How many bytes are read at once while frames are small.
pub const READ_AHEAD: usize = 16 * 1024;

/// Payloads of at least this many bytes get a buffer of their own.
pub const LARGE_PAYLOAD: usize = 4 * 1024;

/// How far from the beginning of a page is far enough.
const LEAD: usize = 1024;

/// How many bytes are read ahead near a large payload.
const GLANCE: usize = 512;

/// For how many frames a large one is near: a Finish and a Free stand between two units.
const NEAR: u8 = 3;

/// Cuts a byte stream into frames.
#[derive(Debug, Default)]
pub struct Decoder {
    /// Read, but not yet part of a frame.
    ahead: BytesMut,
    /// A header whose payload is not whole yet.
    header: Option<Header>,
    /// What has been read of a large payload.
    payload: BytesMut,
    /// For how many more frames a large one is near.
    near_large: u8,
    /// How far from the beginning of its buffer a large payload is.
    lead: usize,
    /// The length of the large payload that `ahead` was made for.
    expected: Option<usize>,
    /// Whether another came. Payloads are copied out of `ahead` then: a short one would keep all of it.
    is_oversized: bool,
}

impl Decoder {
    /// A decoder at the start of a stream.
    pub fn new() -> Self {
        Self::default()
    }

    /// A decoder of a stream whose first bytes have been read already.
    pub fn starting_with(ahead: BytesMut) -> Self {
        Self {
            ahead,
            ..Self::default()
        }
    }

    /// The same, which does not let a large payload begin at the beginning of its buffer, and
    /// that is of a page.
    ///
    /// For payloads that are sent on behind some bytes of another protocol. Where a system copies
    /// from the beginning of a page to a little after the beginning of another, some CPUs take each
    /// load for one that depends on the store before (4K aliasing), and take three times as long.
    #[must_use]
    pub fn off_pages(mut self) -> Self {
        self.lead = LEAD;
        self
    }

    /// The next frame is likely to have `length` bytes of payload, at most [`MAX_PAYLOAD`]. The
    /// decoder takes memory for a large one now. A wrong guess costs a copy.
    pub fn expect(&mut self, length: usize) {
        let expected = Some(length).filter(|it| (LARGE_PAYLOAD..=MAX_PAYLOAD).contains(it));
        if expected == self.expected || !self.is_between_frames() {
            return;
        }
        self.expected = expected;
        self.ahead = match expected {
            Some(length) => behind(
                self.lead.saturating_sub(HEADER_LEN),
                HEADER_LEN + length + GLANCE,
            ),
            None => BytesMut::new(),
        };
    }

    /// Where the next bytes of the stream belong. Never without room.
    pub fn buffer(&mut self) -> Limit<&mut BytesMut> {
        if let Some(header) = self.large_header() {
            let length = header.length as usize;
            // It takes no page for what follows: a node keeps the buffer.
            let end = self.lead + length;
            let room = (end + GLANCE).min(end.next_multiple_of(PAGE as usize)) - self.lead;
            if self.payload.capacity() == 0 {
                self.payload = behind(self.lead, room);
                let head = self.ahead.len().min(length);
                self.payload.put((&mut self.ahead).take(head));
            }
            let rest = room - self.payload.len();
            return (&mut self.payload).limit(rest);
        }
        if self.expected.is_some() {
            let rest = self.ahead.capacity() - self.ahead.len();
            return (&mut self.ahead).limit(rest);
        }
        let wanted = self
            .header
            .map_or(HEADER_LEN, |header| header.length as usize);
        let missing = wanted.saturating_sub(self.ahead.len()).max(1);
        let room = if self.near_large > 0 {
            missing.max(GLANCE)
        } else {
            missing.max(READ_AHEAD)
        };
        self.ahead.reserve(room);
        (&mut self.ahead).limit(room)
    }

    /// The header of the frame whose payload is being read.
    ///
    /// Memory for a large payload is taken by the next call of
    /// [`buffer`](Self::buffer), so a reader with a budget can reserve it first.
    pub fn awaited(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    /// Whether no part of the next frame has been read.
    pub fn is_between_frames(&self) -> bool {
        self.header.is_none() && self.ahead.is_empty()
    }

    /// The next frame, or `None` when more bytes are needed.
    ///
    /// # Errors
    ///
    /// When the stream is not made of frames; it cannot be resynchronised.
    pub fn decode(&mut self) -> Result<Option<Frame>, FrameError> {
        let header = match self.header {
            Some(header) => header,
            None => {
                let Some(bytes) = self.ahead.first_chunk::<HEADER_LEN>() else {
                    return Ok(None);
                };
                let header = Header::decode(bytes)?;
                self.ahead.advance(HEADER_LEN);
                self.settle(header.length as usize);
                *self.header.insert(header)
            }
        };
        let Some(payload) = self.take_payload(&header) else {
            return Ok(None);
        };
        self.header = None;
        if self.is_oversized && self.ahead.len() <= GLANCE {
            (self.ahead, self.is_oversized) = (BytesMut::from(&self.ahead[..]), false);
        }
        self.near_large = if is_large(&header) {
            NEAR
        } else {
            self.near_large.saturating_sub(1)
        };
        Ok(Some(Frame { header, payload }))
    }

    /// A payload of `length` bytes begins. It gets the buffer that was made for it.
    fn settle(&mut self, length: usize) {
        match self.expected.take() {
            Some(expected) if expected == length => self.payload = std::mem::take(&mut self.ahead),
            Some(_) => self.is_oversized = true,
            None => {}
        }
    }

    fn take_payload(&mut self, header: &Header) -> Option<Bytes> {
        let length = header.length as usize;
        if self.payload.capacity() > 0 {
            self.ahead.extend_from_slice(self.payload.get(length..)?);
            self.payload.truncate(length);
            return Some(std::mem::take(&mut self.payload).freeze());
        }
        let payload = (self.ahead.len() >= length).then(|| self.ahead.split_to(length))?;
        Some(if self.is_oversized {
            Bytes::copy_from_slice(&payload)
        } else {
            payload.freeze()
        })
    }

    fn large_header(&self) -> Option<Header> {
        self.header.filter(is_large)
    }
}

/// An empty buffer for `room` bytes that begins `lead` bytes into its allocation.
fn behind(lead: usize, room: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(lead + room);
    buffer.put_bytes(0, lead);
    buffer.advance(lead);
    buffer
}

fn is_large(header: &Header) -> bool {
    header.length as usize >= LARGE_PAYLOAD
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        frame::Kind,
        id::{MemberId, WriteId},
    };

    fn frames() -> impl Strategy<Value = Vec<Frame>> {
        let length = prop_oneof![
            4 => 0..200usize,
            1 => LARGE_PAYLOAD - 2..LARGE_PAYLOAD + 2,
            1 => READ_AHEAD - 60..READ_AHEAD + 60,
            1 => Just(MAX_PAYLOAD),
        ];
        let frame = (length, any::<u8>(), any::<u32>(), any::<u64>()).prop_map(
            |(length, fill, number, wide)| {
                let header = Header {
                    chunk: fill,
                    status: number as u16,
                    id: number,
                    member: MemberId(!number),
                    write: WriteId {
                        epoch: wide,
                        sequence: !wide,
                    },
                    unit: number.rotate_left(7),
                    want: number.rotate_left(9),
                    checksum: wide.rotate_left(11),
                    ..Header::of(Kind::Put)
                };
                Frame::new(header, vec![fill; length].into())
            },
        );
        prop::collection::vec(frame, 1..12)
    }

    fn bytes_of(frames: &[Frame]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for frame in frames {
            bytes.extend_from_slice(&frame.header.encode());
            bytes.extend_from_slice(&frame.payload);
        }
        bytes
    }

    /// Feeds `bytes` as a socket would that never has more than `step` at once.
    fn decode_all(bytes: &[u8], step: usize) -> Result<(Vec<Frame>, Decoder), FrameError> {
        decode_with(Decoder::new(), bytes, step)
    }

    fn decode_with(
        decoder: Decoder,
        bytes: &[u8],
        step: usize,
    ) -> Result<(Vec<Frame>, Decoder), FrameError> {
        decode_expecting(decoder, bytes, step, |_| 0)
    }

    /// `guess` gives the length that is expected of a frame, by its number.
    fn decode_expecting(
        mut decoder: Decoder,
        mut bytes: &[u8],
        step: usize,
        guess: impl Fn(usize) -> usize,
    ) -> Result<(Vec<Frame>, Decoder), FrameError> {
        let mut frames = Vec::new();
        loop {
            while let Some(frame) = decoder.decode()? {
                frames.push(frame);
            }
            if bytes.is_empty() {
                return Ok((frames, decoder));
            }
            decoder.expect(guess(frames.len()));
            let mut buffer = decoder.buffer();
            let count = step.min(bytes.len()).min(buffer.remaining_mut());
            assert!(count > 0, "a decoder always has room");
            buffer.put(bytes.split_to_slice(count));
        }
    }

    trait SplitTo<'a> {
        fn split_to_slice(&mut self, count: usize) -> &'a [u8];
    }

    impl<'a> SplitTo<'a> for &'a [u8] {
        fn split_to_slice(&mut self, count: usize) -> &'a [u8] {
            let (head, tail) = self.split_at(count);
            *self = tail;
            head
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn frames_come_out_as_they_went_in(frames in frames(), step in 1usize..400_000) {
            let (decoded, _) = decode_all(&bytes_of(&frames), step.max(97)).unwrap();
            prop_assert_eq!(&decoded, &frames);
            let off_pages = Decoder::new().off_pages();
            let (decoded, _) = decode_with(off_pages, &bytes_of(&frames), step.max(97)).unwrap();
            prop_assert_eq!(decoded, frames);
        }

        #[test]
        fn right_and_wrong_guesses_change_no_frame(
            frames in frames(),
            guesses in prop::collection::vec(prop::option::of(0..2 * MAX_PAYLOAD), 12),
            step in prop_oneof![20usize..200, 200usize..400_000],
            is_off_pages: bool,
        ) {
            let decoder = if is_off_pages { Decoder::new().off_pages() } else { Decoder::new() };
            let guess = |at: usize| guesses[at].unwrap_or(frames[at].payload.len());
            let (decoded, _) = decode_expecting(decoder, &bytes_of(&frames), step, guess).unwrap();
            prop_assert_eq!(&decoded, &frames);
        }

        #[test]
        fn a_proper_prefix_never_gives_the_last_frame(
            frames in frames(),
            cut in any::<prop::sample::Index>(),
        ) {
            let bytes = bytes_of(&frames);
            let (decoded, _) = decode_all(&bytes[..cut.index(bytes.len())], 5_000).unwrap();
            prop_assert!(decoded.len() < frames.len());
            prop_assert_eq!(&decoded[..], &frames[..decoded.len()]);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..512)) {
            let _ = decode_all(&bytes, 64);
        }
    }

    #[test]
    fn hostile_lengths_are_refused_before_allocation() {
        let mut bytes = Header::of(Kind::Put).encode();
        bytes[..4].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(
            decode_all(&bytes, 48).unwrap_err(),
            FrameError::TooLong(u32::MAX)
        );
        bytes[..4].copy_from_slice(&(MAX_PAYLOAD as u32 + 1).to_le_bytes());
        assert!(matches!(
            decode_all(&bytes, 48),
            Err(FrameError::TooLong(_))
        ));
    }

    #[test]
    fn of_a_row_of_full_units_a_glance_is_copied_and_no_page_added() {
        let large = Frame::new(Header::of(Kind::Put), vec![1; MAX_PAYLOAD].into());
        let bytes = bytes_of(&[large.clone(), large]);
        let (_, mut decoder) = decode_all(&bytes[..HEADER_LEN + MAX_PAYLOAD], usize::MAX).unwrap();
        assert_eq!(decoder.buffer().remaining_mut(), GLANCE);
        decoder
            .buffer()
            .put(&bytes[HEADER_LEN + MAX_PAYLOAD..][..HEADER_LEN]);
        assert_eq!(decoder.decode(), Ok(None));
        assert_eq!(
            decoder.awaited().map(|header| header.length as usize),
            Some(MAX_PAYLOAD)
        );
        assert_eq!(decoder.buffer().remaining_mut(), MAX_PAYLOAD);
    }

    #[test]
    fn an_expected_unit_takes_one_short_read_and_stays_where_it_was_read() {
        let frame = Frame::new(Header::of(Kind::Reply), vec![1; 25_600].into());
        let bytes = bytes_of(std::slice::from_ref(&frame));
        let mut decoder = Decoder::new().off_pages();
        decoder.expect(25_600);
        let mut buffer = decoder.buffer();
        let read_to = buffer.chunk_mut().as_mut_ptr().addr();
        assert!(buffer.remaining_mut() > bytes.len());
        buffer.put(&bytes[..]);
        let decoded = decoder.decode().unwrap().unwrap();
        assert_eq!(decoded.payload.as_ptr().addr(), read_to + HEADER_LEN);
        assert_eq!(decoded, frame);
    }

    #[test]
    fn a_small_payload_does_not_keep_the_memory_of_a_unit_that_was_expected() {
        let frames = [5_000, 100, 200_000]
            .map(|length| Frame::new(Header::of(Kind::Reply), vec![1; length].into()));
        let (bytes, guess) = (bytes_of(&frames), |_| MAX_PAYLOAD);
        let (decoded, decoder) =
            decode_expecting(Decoder::new(), &bytes, usize::MAX, guess).unwrap();
        assert_eq!(decoded, frames);
        for frame in decoded {
            let own = frame.payload.try_into_mut().expect("it shares no buffer");
            assert_eq!(own.capacity(), own.len());
        }
        assert!(decoder.ahead.capacity() < READ_AHEAD);
    }

    #[test]
    fn a_unit_between_two_small_frames_takes_two_reads_of_which_the_last_is_short() {
        let frames =
            [0, 25_600, 90].map(|length| Frame::new(Header::of(Kind::Put), vec![1; length].into()));
        let bytes = bytes_of(&frames);
        let (_, decoder) = decode_all(&bytes, usize::MAX).unwrap();
        let (_, mut decoder) = decode_with(decoder, &bytes[..GLANCE], usize::MAX).unwrap();
        assert!(decoder.buffer().remaining_mut() > bytes.len() - GLANCE);
        let (decoded, _) = decode_with(decoder, &bytes[GLANCE..], usize::MAX).unwrap();
        assert_eq!(decoded, frames[1..]);
    }
}
