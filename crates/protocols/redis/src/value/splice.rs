//! Builds a value from ranges of an existing value, literal bytes and zeros.

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectReader, ObjectRef};
use infinicache_engine::{Expiry, Pieces, WriteOptions, zeros};

use super::{
    derived,
    derived::Derived,
    read,
    read::{Readable, Reading},
};
use crate::error_reply::ErrorReply;

/// A segment of the new value.
#[derive(Clone, Debug)]
pub(crate) enum Segment {
    /// A byte range of the existing value.
    Of(Range<u64>),
    Bytes(Bytes),
    Zeros(u64),
}

impl Segment {
    fn length(&self) -> u64 {
        match self {
            Self::Of(range) => range.end - range.start,
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Zeros(count) => *count,
        }
    }
}

/// The write options for modifying a value in place: unconditional, and keeping its expiry.
pub(crate) const IN_PLACE: WriteOptions = WriteOptions {
    condition: None,
    replaces: None,
    expiry: Expiry::Keep,
    previous: false,
};

/// Stores the concatenation of `parts` as the value of `key`, and returns its length. `of` is the
/// value that [`Segment::Of`] refers to.
pub(crate) async fn store(
    keyspace: &Keyspace,
    key: &Bytes,
    of: Option<ObjectRef>,
    parts: Vec<Segment>,
    options: WriteOptions,
) -> Result<u64, ErrorReply> {
    let lengths = parts.iter().map(Segment::length);
    let size = lengths.fold(0, u64::saturating_add);
    let spliced = Spliced {
        keyspace,
        of,
        parts: parts.into(),
        stream: None,
        pieces: Pieces::default(),
    };
    derived::store(keyspace, key, size, spliced, options).await?;
    Ok(size)
}

/// A sequence of segments that is read as one value.
struct Spliced<'a> {
    keyspace: &'a Keyspace,
    of: Option<ObjectRef>,
    parts: VecDeque<Segment>,
    /// The range of the existing value that is being read.
    stream: Option<ObjectReader>,
    /// Bytes that have been read but not returned yet.
    pieces: Pieces,
}

impl Spliced<'_> {
    /// Buffers more bytes or starts the next segment. Returns false at the end of the value.
    async fn advance(&mut self) -> Result<bool, ErrorReply> {
        if let Some(stream) = &mut self.stream {
            if let Some(pieces) = stream.next().await? {
                self.pieces.extend(pieces);
                return Ok(true);
            }
            self.stream = None;
        }
        match self.parts.pop_front() {
            None => return Ok(false),
            Some(Segment::Bytes(bytes)) => self.pieces.extend([bytes]),
            Some(Segment::Zeros(count)) => {
                let piece = zeros(count);
                let here = piece.len() as u64;
                self.pieces.extend([piece]);
                if count > here {
                    self.parts.push_front(Segment::Zeros(count - here));
                }
            }
            Some(Segment::Of(range)) if range.is_empty() => {}
            Some(Segment::Of(range)) => self.begin(range).await?,
        }
        Ok(true)
    }

    async fn begin(&mut self, range: Range<u64>) -> Result<(), ErrorReply> {
        let Some(value) = self.of.clone() else {
            return Err(read::LOST);
        };
        let readable = Readable::part_of(value, range);
        if let Some(bytes) = readable.cached_bytes(self.keyspace) {
            self.pieces.extend([bytes]);
            return Ok(());
        }
        match readable.begin(self.keyspace).await {
            Reading::Stream(stream) => self.stream = Some(stream),
            Reading::Done(answer) => {
                answer?;
                return Err(read::LOST);
            }
        }
        Ok(())
    }
}

impl Derived for Spliced<'_> {
    async fn compute(&mut self, length: usize) -> Result<Bytes, ErrorReply> {
        while self.pieces.len() < length && self.advance().await? {}
        Ok(self.pieces.take(length))
    }
}
