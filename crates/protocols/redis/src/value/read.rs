//! Reads a value, or a range of it, for a command.
//!
//! A value is served from the proxy's memory if it is there, and otherwise read from the nodes. The
//! read is retried if the value was replaced or is temporarily unavailable. A small value is
//! buffered in full, and a large one is [streamed](crate::session::send).

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectReader, ObjectRef};
use infinicache_engine::{Error, ReadError, ReadRetry};
use infinicache_wire::pages::Offsets;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    error_reply::{Answer, ErrorReply},
    native::control,
};

/// A request to read all or part of a key's value.
pub(crate) struct Read<'a> {
    pub(crate) key: &'a Bytes,
    pub(crate) part: Part,
}

/// A part of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    All,
    /// The bytes between two inclusive offsets. Negative offsets count from the end.
    Between(i64, i64),
}

impl Part {
    /// Returns the byte range in a value of `size` bytes, or `None` if the offsets select nothing.
    fn of(self, size: u64) -> Option<Range<u64>> {
        match self {
            Self::All => Some(0..size),
            Self::Between(start, end) => {
                let range = Offsets(start, end).range(size);
                (!range.is_empty()).then_some(range)
            }
        }
    }

    fn offsets(self) -> Offsets {
        match self {
            Self::All => Offsets::ALL,
            Self::Between(start, end) => Offsets(start, end),
        }
    }

    /// Returns the reply for a missing value or an empty range.
    pub(crate) fn absent(self) -> BytesFrame {
        match self {
            Self::All => BytesFrame::Null,
            Self::Between(..) => BytesFrame::BulkString(Bytes::new()),
        }
    }
}

/// The result of a lookup.
pub(crate) enum Found {
    /// The key does not exist, or the range is empty.
    Nothing {
        /// True if the key exists.
        hit: bool,
    },
    /// The range can be read.
    Stored(Readable),
}

impl Read<'_> {
    /// Looks up the value.
    ///
    /// # Cancellation
    ///
    /// Safe: the lookup changes nothing.
    pub(crate) async fn find(&self, keyspace: &Keyspace) -> Result<Found, Error> {
        let Some(value) = keyspace.find_part(self.key, self.part.offsets()).await? else {
            return Ok(Found::Nothing { hit: false });
        };
        Ok(match self.part.of(value.size()) {
            Some(range) => Found::Stored(Readable {
                key: Some(self.key.clone()),
                part: self.part,
                value,
                range,
            }),
            None => Found::Nothing { hit: true },
        })
    }
}

/// A range of a value that has been looked up but not read yet.
pub(crate) struct Readable {
    /// The key to look up again if the value is replaced. `None` if only this value may be read.
    key: Option<Bytes>,
    part: Part,
    value: ObjectRef,
    range: Range<u64>,
}

/// The result of starting a read.
pub(crate) enum Reading {
    /// The reply is already known.
    Done(Answer),
    /// The value is being streamed.
    Stream(ObjectReader),
}

impl Readable {
    /// Creates a read of all of `value`, even if its key has since been overwritten or deleted.
    pub(crate) fn replaced(value: ObjectRef) -> Self {
        let all = 0..value.size();
        Self::part_of(value, all)
    }

    /// Creates a read of `range` in exactly this value, never in one that replaces it.
    pub(crate) fn part_of(value: ObjectRef, range: Range<u64>) -> Self {
        Self {
            key: None,
            part: Part::All,
            value,
            range,
        }
    }

    /// Pins the read to the value that was found, so that it is unaffected by later commands.
    pub(crate) fn pinned(self) -> Self {
        Self { key: None, ..self }
    }

    /// Returns the size of the entire value in bytes.
    pub(crate) fn value_size(&self) -> u64 {
        self.value.size()
    }

    /// Returns the length of the requested range in bytes.
    pub(crate) fn length(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Returns the requested bytes of a small value if they are in the hot cache.
    pub(crate) fn cached_bytes(&self, keyspace: &Keyspace) -> Option<Bytes> {
        keyspace.cached_bytes(&self.value, self.range.clone())
    }

    /// Returns `false` if the read needs bytes from an origin.
    pub(crate) fn is_hit(&self, keyspace: &Keyspace) -> bool {
        keyspace.is_hit(&self.value, &self.range)
    }

    /// Returns the requested bytes of a large value if they are in one stripe in the hot cache.
    pub(crate) fn cached_stripe(&self, keyspace: &Keyspace) -> Option<Bytes> {
        let is_large = !keyspace.is_small(self.value_size());
        is_large.then(|| keyspace.cached_stripe(&self.value, self.range.clone()))?
    }

    /// Returns a reference to the range if the client's front should read it from the nodes itself.
    pub(crate) fn refer(&self, keyspace: &Keyspace) -> Option<Bytes> {
        let offsets = self.key.as_ref().map(|_| self.part.offsets());
        let reference = keyspace.reference(&self.value, self.range.clone(), offsets)?;
        Some(control::json(&reference))
    }

    /// Starts reading the value, or its replacement if the read is not pinned.
    pub(crate) async fn begin(mut self, keyspace: &Keyspace) -> Reading {
        let absent = self.part.absent();
        let mut retry = ReadRetry::default();
        loop {
            let failed = match keyspace.read(&self.value, self.range.clone()).await {
                Ok(Some(stream)) => return Reading::Stream(stream),
                Ok(None) => return Reading::Done(Ok(absent)),
                Err(failed) => failed,
            };
            let failed = match (failed, &self.key) {
                (ReadError::Replaced(_), None) => replaced_error(),
                (failed, _) => failed,
            };
            if let Err(error) = retry.wait(failed).await {
                return Reading::Done(Err(error.into()));
            }
            let Some(key) = &self.key else { continue };
            let part = self.part;
            match (Read { key, part }).find(keyspace).await {
                Ok(Found::Nothing { .. }) => return Reading::Done(Ok(absent)),
                Ok(Found::Stored(readable)) => self = readable,
                Err(error) => return Reading::Done(Err(error.into())),
            }
            if let Some(bytes) = self.cached_bytes(keyspace) {
                return Reading::Done(Ok(BytesFrame::BulkString(bytes)));
            }
        }
    }
}

/// Returns the error for a pinned value that is no longer readable.
fn replaced_error() -> ReadError {
    let text = "the value was replaced and is no longer readable";
    ReadError::Final(Error::Unreachable(text.into()))
}

/// The reply to a command that needs a lost value.
pub(crate) const LOST: ErrorReply =
    ErrorReply::text("LOST too few chunks remain to reconstruct the value");

/// Reads a range of `value` into memory. Returns `None` if the value is lost.
pub(crate) async fn part(
    keyspace: &Keyspace,
    value: ObjectRef,
    range: Range<u64>,
) -> Result<Option<Bytes>, ErrorReply> {
    if range.is_empty() {
        return Ok(Some(Bytes::new()));
    }
    let readable = Readable::part_of(value, range);
    if let Some(bytes) = readable.cached_bytes(keyspace) {
        return Ok(Some(bytes));
    }
    match readable.begin(keyspace).await {
        Reading::Stream(stream) => Ok(Some(read_to_end(stream).await?)),
        Reading::Done(Ok(BytesFrame::BulkString(bytes))) => Ok(Some(bytes)),
        Reading::Done(answer) => answer.map(|_| None),
    }
}

/// Reads all of `value` into memory. Returns `None` if it is lost.
pub(crate) async fn all(
    keyspace: &Keyspace,
    value: ObjectRef,
) -> Result<Option<Bytes>, ErrorReply> {
    let all = 0..value.size();
    part(keyspace, value, all).await
}

/// Passes a range of `value` to `visit` piece by piece, until `visit` breaks.
pub(crate) async fn each_piece(
    keyspace: &Keyspace,
    value: ObjectRef,
    range: Range<u64>,
    mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> Result<(), ErrorReply> {
    let readable = Readable::part_of(value, range);
    let bytes = match readable.cached_bytes(keyspace) {
        Some(bytes) => Some(bytes),
        None => match readable.begin(keyspace).await {
            Reading::Stream(mut stream) => {
                while let Some(pieces) = stream.next().await? {
                    if pieces.iter().any(|piece| visit(piece).is_break()) {
                        break;
                    }
                }
                return Ok(());
            }
            Reading::Done(Ok(BytesFrame::BulkString(bytes))) => Some(bytes),
            Reading::Done(answer) => answer.map(|_| None)?,
        },
    };
    let _ = visit(&bytes.ok_or(LOST)?);
    Ok(())
}

/// Collects a stream into one buffer. Use this only for small values.
pub(crate) async fn read_to_end(mut stream: ObjectReader) -> Result<Bytes, Error> {
    let mut value = Vec::new();
    while let Some(pieces) = stream.next().await? {
        value.extend(pieces);
    }
    Ok(match &mut value[..] {
        [whole] => std::mem::take(whole),
        pieces => pieces.concat().into(),
    })
}
