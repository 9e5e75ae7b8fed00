//! Reads: how a command gets a value, or a part of it.
//!
//! A key is looked up once. What was found is given from memory if it is there, else read; that is
//! begun anew if the value was replaced, or may be had a moment later. What is read is taken as a
//! whole if it is small, and [sent](crate::session::send) as it comes if not.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef, TieredReader};
use infinicache_engine::{Error, ReadError, ReadRetry};
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    error_reply::{Answer, ErrorReply},
    native::control,
};

/// What is asked for.
pub(crate) struct Read<'a> {
    pub(crate) key: &'a Bytes,
    pub(crate) part: Part,
}

/// A part of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    All,
    /// The bytes between two positions, both included; negative ones count from the end.
    Between(i64, i64),
}

impl Part {
    /// Where it is in a value of `size` bytes, if that has such a part.
    fn of(self, size: u64) -> Option<Range<u64>> {
        match self {
            Self::All => Some(0..size),
            Self::Between(start, end) => {
                let range = between(start, end, size);
                (!range.is_empty()).then_some(range)
            }
        }
    }

    /// What is answered if there is no value, or no such part of it.
    pub(crate) fn absent(self) -> BytesFrame {
        match self {
            Self::All => BytesFrame::Null,
            Self::Between(..) => BytesFrame::BulkString(Bytes::new()),
        }
    }
}

/// The part of a value of `size` bytes that lies between two positions.
fn between(start: i64, end: i64, size: u64) -> Range<u64> {
    // Redis, having counted from the end, takes what is before the value for
    // its first byte. So (0, -9) of "abc" is "a"; only two negative positions
    // in the wrong order are nothing.
    if size == 0 || (start < 0 && end < start) {
        return 0..0;
    }
    let last = i128::from(size) - 1;
    let position = |index: i64| match i128::from(index) {
        index @ ..0 => (last + 1 + index).max(0),
        index => index,
    };
    let (start, end) = (position(start), position(end).min(last));
    if start <= end {
        start as u64..end as u64 + 1
    } else {
        0..0
    }
}

/// What a look-up found.
pub(crate) enum Found {
    /// There is no value, or it has no such part.
    Nothing {
        /// Whether there is a value.
        hit: bool,
    },
    /// It can be read.
    Stored(Readable),
}

impl Read<'_> {
    /// Looks the value up.
    ///
    /// # Cancellation
    ///
    /// Safe: nothing has changed.
    pub(crate) async fn find(&self, keyspace: &Keyspace) -> Result<Found, Error> {
        let Some(value) = keyspace.find(self.key).await? else {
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

/// A part of a value that was found.
pub(crate) struct Readable {
    /// Whose value it is; that one is as good that takes its place. None if no other is.
    key: Option<Bytes>,
    part: Part,
    value: ObjectRef,
    range: Range<u64>,
}

/// What became of a read that was begun.
pub(crate) enum Reading {
    /// It is known what to answer.
    Done(Answer),
    /// The value is on its way.
    Stream(TieredReader),
}

impl Readable {
    /// A value that was replaced by the command that answers with it.
    pub(crate) fn replaced(value: ObjectRef) -> Self {
        let all = 0..value.size();
        Self::part_of(value, all)
    }

    /// A part of a value, and of no other that takes its place.
    pub(crate) fn part_of(value: ObjectRef, range: Range<u64>) -> Self {
        Self {
            key: None,
            part: Part::All,
            value,
            range,
        }
    }

    /// The same to be read after other commands, which may replace it.
    pub(crate) fn kept(self) -> Self {
        Self { key: None, ..self }
    }

    /// The length of the value, of which this may be a part.
    pub(crate) fn value_size(&self) -> u64 {
        self.value.size()
    }

    /// How many bytes of it are asked for.
    pub(crate) fn length(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Its bytes, if they are here.
    pub(crate) fn at_hand(&self, keyspace: &Keyspace) -> Option<Bytes> {
        keyspace.cached_bytes(&self.value, self.range.clone())
    }

    /// What tells the client's front where it is, if that is to read it.
    pub(crate) fn refer(&self, keyspace: &Keyspace) -> Option<Bytes> {
        let reference = keyspace.reference(&self.value, self.range.clone())?;
        Some(control::json(&reference))
    }

    /// Begins to read it, or what has taken its place.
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
                (ReadError::Replaced(_), None) => gone(),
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
            if let Some(bytes) = self.at_hand(keyspace) {
                return Reading::Done(Ok(BytesFrame::BulkString(bytes)));
            }
        }
    }
}

/// The value that was found is there no more.
fn gone() -> ReadError {
    let text = "the value was replaced, and cannot be read any more";
    ReadError::Final(Error::Unreachable(text.into()))
}

/// What is answered if a value is lost that is needed.
pub(crate) const LOST: ErrorReply = ErrorReply::text("LOST too few chunks of the value are left");

/// A part of a value that was found, as a whole; `None` if it is lost.
pub(crate) async fn part(
    keyspace: &Keyspace,
    value: ObjectRef,
    range: Range<u64>,
) -> Result<Option<Bytes>, ErrorReply> {
    if range.is_empty() {
        return Ok(Some(Bytes::new()));
    }
    let readable = Readable::part_of(value, range);
    if let Some(bytes) = readable.at_hand(keyspace) {
        return Ok(Some(bytes));
    }
    match readable.begin(keyspace).await {
        Reading::Stream(stream) => Ok(Some(whole(stream).await?)),
        Reading::Done(Ok(BytesFrame::BulkString(bytes))) => Ok(Some(bytes)),
        Reading::Done(answer) => answer.map(|_| None),
    }
}

/// All of a value that was found; `None` if it is lost.
pub(crate) async fn all(
    keyspace: &Keyspace,
    value: ObjectRef,
) -> Result<Option<Bytes>, ErrorReply> {
    let all = 0..value.size();
    part(keyspace, value, all).await
}

/// Shows a part of a value piece by piece, until that breaks.
pub(crate) async fn each_piece(
    keyspace: &Keyspace,
    value: ObjectRef,
    range: Range<u64>,
    mut see: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> Result<(), ErrorReply> {
    let readable = Readable::part_of(value, range);
    let bytes = match readable.at_hand(keyspace) {
        Some(bytes) => Some(bytes),
        None => match readable.begin(keyspace).await {
            Reading::Stream(mut stream) => {
                while let Some(pieces) = stream.next().await? {
                    if pieces.iter().any(|piece| see(piece).is_break()) {
                        break;
                    }
                }
                return Ok(());
            }
            Reading::Done(Ok(BytesFrame::BulkString(bytes))) => Some(bytes),
            Reading::Done(answer) => answer.map(|_| None)?,
        },
    };
    let _ = see(&bytes.ok_or(LOST)?);
    Ok(())
}

/// All of a value that is small.
pub(crate) async fn whole(mut stream: TieredReader) -> Result<Bytes, Error> {
    let mut value = Vec::new();
    while let Some(pieces) = stream.next().await? {
        value.extend(pieces);
    }
    Ok(match &mut value[..] {
        [whole] => std::mem::take(whole),
        pieces => pieces.concat().into(),
    })
}
