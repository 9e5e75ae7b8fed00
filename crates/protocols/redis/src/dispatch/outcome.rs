//! What comes of a command that needs nothing but the store.

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef};
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    error_reply::ErrorReply,
    session::reply::Reply,
    value::{
        read,
        read::{Readable, Reading},
    },
};

/// A command whose answer is known.
pub(crate) struct Done {
    pub(crate) answer: Result<Reply, ErrorReply>,
    /// Bytes of values that went in and out.
    pub(crate) moved: u64,
    /// Whether a value was found, if one was looked for.
    pub(crate) hit: Option<bool>,
}

impl Done {
    pub(crate) fn answered(answer: Result<Reply, ErrorReply>) -> Self {
        Self {
            answer,
            moved: 0,
            hit: None,
        }
    }

    pub(crate) fn refused(refused: impl Into<ErrorReply>, hit: Option<bool>) -> Self {
        Self {
            hit,
            ..Self::answered(Err(refused.into()))
        }
    }

    pub(crate) fn value(bytes: Bytes) -> Self {
        Self {
            moved: bytes.len() as u64,
            answer: Ok(BytesFrame::BulkString(bytes).into()),
            hit: Some(true),
        }
    }

    pub(crate) fn absent(frame: BytesFrame, hit: bool) -> Self {
        Self {
            hit: Some(hit),
            ..Self::answered(Ok(frame.into()))
        }
    }
}

/// What comes of a command.
pub(crate) enum Outcome {
    Done(Done),
    /// It is answered with a value, which is sent in its turn.
    Value {
        value: ToSend,
        /// Bytes that have come in.
        moved: u64,
        hit: Option<bool>,
    },
}

impl Outcome {
    /// Bytes that it takes until it is sent.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Done(Done { answer, .. }) => answer.as_ref().map_or(0, Reply::bytes),
            Self::Value { value, .. } => value.bytes(),
        }
    }

    /// There is no value.
    pub(crate) fn absent(frame: BytesFrame) -> Self {
        Self::Done(Done::absent(frame, false))
    }

    /// The same of a command that has taken so many bytes in, and was no read.
    pub(crate) fn after_write(self, bytes: u64) -> Self {
        match self {
            Self::Done(done) => Self::Done(Done {
                moved: done.moved + bytes,
                hit: None,
                ..done
            }),
            Self::Value { value, moved, .. } => Self::Value {
                value,
                moved: moved + bytes,
                hit: None,
            },
        }
    }

    /// The answer is a value that was found, and that this command or one after it may remove. A
    /// small one is read now.
    pub(crate) async fn found(keyspace: &Keyspace, value: ObjectRef) -> Result<Self, ErrorReply> {
        let size = value.size();
        if size == 0 || keyspace.is_small(size) {
            let read = read::all(keyspace, value).await?;
            return Ok(Self::Done(match read {
                Some(bytes) => Done::value(bytes),
                None => Done::absent(BytesFrame::Null, true),
            }));
        }
        Ok(Self::Value {
            value: ToSend::Readable(Readable::replaced(value)),
            moved: 0,
            hit: Some(true),
        })
    }
}

/// What is too large to be held.
pub(crate) enum ToSend {
    Readable(Readable),
    Begun(Reading),
    /// The client's front reads it, as this tells: so many bytes.
    Referred(Bytes, u64),
    /// An array of values, or null where there is none.
    Many(Vec<Option<ObjectRef>>),
}

impl ToSend {
    /// Bytes of this process that it takes until it is sent, if that may be many.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Many(values) => size_of_val(&values[..]),
            Self::Readable(_) | Self::Begun(_) | Self::Referred(..) => 0,
        }
    }

    /// Bytes of the store that it holds until it is sent.
    pub(crate) fn held(&self) -> u64 {
        match self {
            Self::Readable(readable) => readable.value_size(),
            Self::Begun(Reading::Stream(stream)) => stream.len(),
            Self::Begun(Reading::Done(_)) => 0,
            Self::Referred(_, length) => *length,
            Self::Many(values) => values.iter().flatten().map(ObjectRef::size).sum(),
        }
    }

    /// The same to be sent after other commands were run, which may replace it.
    pub(crate) fn kept(self) -> Self {
        match self {
            Self::Readable(readable) => Self::Readable(readable.kept()),
            other => other,
        }
    }

    /// The same once it is known which value is read.
    pub(crate) async fn begun(self, keyspace: &Keyspace) -> Self {
        match self {
            Self::Readable(readable) => match readable.refer(keyspace) {
                Some(reference) => Self::Referred(reference, readable.length()),
                None => Self::Begun(readable.begin(keyspace).await),
            },
            other => other,
        }
    }
}
