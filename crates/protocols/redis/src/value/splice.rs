//! Values that are made of parts of another.

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef, TieredReader};
use infinicache_engine::{Expiry, Pieces, WriteOptions, zeros};

use super::{
    derived,
    derived::Derived,
    read,
    read::{Readable, Reading},
};
use crate::error_reply::ErrorReply;

/// A part of a value.
#[derive(Clone, Debug)]
pub(crate) enum Segment {
    /// Bytes of the other value.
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

/// The terms of a value that takes the place of what it was made of.
pub(crate) const IN_PLACE: WriteOptions = WriteOptions {
    condition: None,
    replaces: None,
    expiry: Expiry::Keep,
    previous: false,
};

/// Makes `parts`, one after the other, the value of a key; those of another value are of `of`.
/// Returns how long it is.
pub(crate) async fn store(
    keyspace: &Keyspace,
    key: &Bytes,
    of: Option<ObjectRef>,
    parts: Vec<Segment>,
    terms: WriteOptions,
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
    derived::store(keyspace, key, size, spliced, terms).await?;
    Ok(size)
}

/// Parts of values as one.
struct Spliced<'a> {
    keyspace: &'a Keyspace,
    of: Option<ObjectRef>,
    parts: VecDeque<Segment>,
    /// The part of the other value that is being read.
    stream: Option<TieredReader>,
    /// What was read and not taken yet.
    pieces: Pieces,
}

impl Spliced<'_> {
    /// Reads on; whether there was more.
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
        if let Some(bytes) = readable.at_hand(self.keyspace) {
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
