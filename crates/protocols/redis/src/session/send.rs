//! Streams values to the client.

use std::iter;

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_cache::{Keyspace, ObjectReader, ObjectRef};
use infinicache_connection::{Error, Output, Writer};
use infinicache_engine::read::Window;
use infinicache_resp::Outbox;
use redis_protocol::resp2::types::BytesFrame;
use tracing::warn;

use crate::{
    dispatch::outcome::ToSend,
    error_reply::ErrorReply,
    stats::{
        observer::RedisObserver,
        record::{CommandRecord, CommandResult},
    },
    value::{
        read,
        read::{Readable, Reading},
    },
};

/// Starts reading an element of an array reply. A small value is read in full.
async fn start_element(keyspace: &Keyspace, value: Option<ObjectRef>) -> ToSend {
    let answer = match value {
        None => Ok(None),
        Some(value) if value.size() == 0 || keyspace.is_small(value.size()) => {
            read::all(keyspace, value).await
        }
        Some(value) => {
            return ToSend::Readable(Readable::replaced(value))
                .start(keyspace)
                .await;
        }
    };
    let frame = |bytes: Option<_>| bytes.map_or(BytesFrame::Null, BytesFrame::BulkString);
    ToSend::Begun(Reading::Done(answer.map(frame)))
}

/// The write half of a connection, and the replies queued for it.
pub(crate) struct ReplySender<W> {
    pub(crate) writer: Writer<W>,
    pub(crate) replies: Outbox,
}

impl<W: Output> ReplySender<W> {
    /// Sends the queued replies.
    pub(crate) async fn flush(&mut self) -> Result<(), Error> {
        self.writer.send(&mut self.replies).await
    }

    /// Replies with a value, and updates `record` with the result and the byte count.
    ///
    /// # Errors
    ///
    /// Fails if the connection cannot continue.
    pub(crate) async fn value(
        &mut self,
        keyspace: &Keyspace,
        observer: &RedisObserver,
        value: ToSend,
        record: &mut CommandRecord,
    ) -> Result<(), Error> {
        let sent = match value {
            ToSend::Many(values) => self.many(keyspace, observer, values, record).await,
            value => self.one(keyspace, observer, value, record).await,
        };
        if sent.is_err() {
            record.result = CommandResult::Error;
        }
        sent
    }

    /// Replies with an array of values, which are read one [`Window`] at a time.
    async fn many(
        &mut self,
        keyspace: &Keyspace,
        observer: &RedisObserver,
        values: Vec<Option<ObjectRef>>,
        record: &mut CommandRecord,
    ) -> Result<(), Error> {
        self.replies.begin_array(values.len());
        let mut values = values.into_iter().peekable();
        while values.peek().is_some() {
            let mut window = Window::new(keyspace.spare_buffer_bytes());
            let mut fits = |value: &Option<ObjectRef>| {
                let size = value.as_ref().map_or(0, ObjectRef::size);
                window.try_add(size, size)
            };
            let mut batch: Vec<_> = iter::from_fn(|| values.next_if(&mut fits)).collect();
            if batch.is_empty() {
                batch.extend(values.next());
            }
            let starting = batch.into_iter().map(|it| start_element(keyspace, it));
            for element in join_all(starting).await {
                self.one(keyspace, observer, element, record).await?;
            }
            self.flush().await?;
        }
        Ok(())
    }

    /// Replies with a single value.
    async fn one(
        &mut self,
        keyspace: &Keyspace,
        observer: &RedisObserver,
        value: ToSend,
        record: &mut CommandRecord,
    ) -> Result<(), Error> {
        match value.start(keyspace).await {
            ToSend::Begun(reading) => self.reading(observer, reading, record).await,
            ToSend::Referred(reference, length) => {
                self.refer(&reference, length, record);
                Ok(())
            }
            ToSend::Readable(_) | ToSend::Many(_) => unreachable!("one value has been started"),
        }
    }

    async fn reading(
        &mut self,
        observer: &RedisObserver,
        reading: Reading,
        record: &mut CommandRecord,
    ) -> Result<(), Error> {
        match reading {
            Reading::Stream(stream) => return self.stream(observer, stream, record).await,
            Reading::Done(Ok(frame)) => {
                if let BytesFrame::BulkString(bytes) = &frame {
                    record.bytes += bytes.len() as u64;
                }
                self.replies.frame(&frame);
            }
            Reading::Done(Err(refused)) => self.refuse(observer, &refused, record),
        }
        Ok(())
    }

    /// Replies with a reference from which the client's front reads the value itself.
    fn refer(&mut self, reference: &[u8], length: u64, record: &mut CommandRecord) {
        record.bytes += length;
        self.replies.reference(reference);
    }

    fn refuse(
        &mut self,
        observer: &RedisObserver,
        refused: &ErrorReply,
        record: &mut CommandRecord,
    ) {
        record.result = CommandResult::Error;
        observer.statistics().count_error(refused.as_bytes());
        self.replies.error(refused.as_bytes());
    }

    /// Replies with a streamed value.
    ///
    /// Waits for the first bytes before it queues the header, so that an early failure still gets
    /// an error reply. After the header, a failure can only close the connection.
    async fn stream(
        &mut self,
        observer: &RedisObserver,
        mut reading: ObjectReader,
        record: &mut CommandRecord,
    ) -> Result<(), Error> {
        let length = reading.size();
        let first = match length {
            0 => Vec::new(),
            _ => match reading.next().await {
                Ok(parts) => parts.unwrap_or_default(),
                Err(error) => {
                    self.refuse(observer, &error.into(), record);
                    return Ok(());
                }
            },
        };
        record.bytes += length;
        self.replies.begin_bulk(length);
        self.parts(observer, &mut reading, first).await?;
        self.replies.end_bulk();
        Ok(())
    }

    /// Sends all of `reading`, starting with the `parts` that were already read. Fetches the next
    /// stripe while it sends the current one.
    async fn parts(
        &mut self,
        observer: &RedisObserver,
        reading: &mut ObjectReader,
        mut parts: Vec<Bytes>,
    ) -> Result<(), Error> {
        let mut left = reading.size();
        while left > 0 {
            let here = parts.iter().map(|part| part.len() as u64).sum();
            match left.checked_sub(here) {
                Some(rest) if here > 0 => left = rest,
                _ => return Err(abort(observer, left, &"value length mismatch")),
            }
            parts.into_iter().for_each(|part| self.replies.part(part));
            if left == 0 {
                break;
            }
            let (sent, next) = tokio::join!(self.writer.send(&mut self.replies), reading.next());
            sent?;
            parts = match next {
                Ok(next) => next.unwrap_or_default(),
                Err(error) => return Err(abort(observer, left, &error)),
            };
        }
        Ok(())
    }
}

fn abort(observer: &RedisObserver, left: u64, error: &dyn std::fmt::Display) -> Error {
    warn!(left, %error, "aborted a partially sent reply");
    observer.aborted_reply();
    Error::ReplyAborted
}
