//! Queues a session's replies, and decides when to send them.

use std::{io, mem, time::Duration};

use bytes::{Buf, Bytes};
use infinicache_connection::{Error, Input, Output};
use infinicache_host::clock;
use infinicache_resp::MemoryClaim;
use redis_protocol::resp2::types::BytesFrame;

use super::{
    RedisSession,
    backlog::{Backlog, Item, PendingValue, Sending},
    presence::ReplyMode,
    reply::Reply,
    send::ReplySender,
};
use crate::{
    dispatch::outcome::ToSend,
    error_reply::ErrorReply,
    stats::record::{CommandRecord, CommandResult},
};

/// How long a write may block before it moves to a backlog and further commands run.
const SEND_TIMEOUT: Duration = Duration::from_millis(50);

/// Bytes of replies that any connection may queue without reserving client memory.
const UNRESERVED_BYTES: usize = 64 << 10;

impl<R: Input, W: Output> RedisSession<R, W> {
    /// Sends the queued replies if they are due. Returns false if the client is too slow to read
    /// them, in which case they stay queued.
    pub(crate) async fn try_send_replies(&mut self) -> Result<bool, Error> {
        self.mark_for_front();
        let are_sent = self.connection.flush_if_due(SEND_TIMEOUT).await?;
        if are_sent {
            self.queued = MemoryClaim::default();
        }
        Ok(are_sent)
    }

    /// Queues any pending marks for the client's front, if it has one.
    fn mark_for_front(&mut self) {
        self.refresh_description();
        if let Some(front) = &mut self.front {
            front.mark(&mut self.connection, || self.keyspace.last_commit());
        }
    }

    /// Reserves memory for `reply` more bytes of queued replies. Returns false if there is not
    /// enough.
    fn try_reserve(&mut self, reply: usize) -> bool {
        let queued = self.connection.replies().remaining() + reply;
        let memory = &self.connection.limits().memory;
        queued <= UNRESERVED_BYTES || self.queued.grow_to(memory, queued)
    }

    /// Queues a batch of push messages from the inbox, unless replies are waiting in the backlog.
    pub(super) fn take_messages(&mut self) {
        if !self.presence.client.inbox.has_messages() {
            return;
        }
        // A message may have been published after the permission to receive it was revoked.
        self.check_permissions();
        if self.backlog.as_ref().is_none_or(Backlog::is_queue_empty) {
            let inbox = &self.presence.client.inbox;
            inbox.take_batch(self.connection.replies(), self.presence.has_subscriptions());
        }
    }

    /// Sends the queued replies if they are due, or moves them to the backlog if the client is
    /// slow.
    pub(crate) async fn send_replies(&mut self) -> Result<(), Error> {
        self.take_messages();
        if self.is_behind() {
            self.mark_for_front();
        }
        if self.is_behind() && self.connection.is_reply_due() {
            self.hand_replies_over().await?;
        }
        if self.is_behind() || self.try_send_replies().await? {
            return Ok(());
        }
        self.send_or_defer(None, Duration::ZERO).await
    }

    /// Sends all queued replies or moves them to the backlog. Call this before a long wait.
    pub(crate) async fn send_all_replies(&mut self) -> Result<(), Error> {
        if self.is_behind() {
            return self.hand_replies_over().await;
        }
        self.send_or_defer(None, Duration::ZERO).await
    }

    /// Calls [`Self::send_replies`] if the queued replies have grown large.
    pub(crate) async fn send_large_replies(&mut self) -> Result<(), Error> {
        if self.connection.replies().remaining() < UNRESERVED_BYTES {
            return Ok(());
        }
        self.send_replies().await
    }

    /// Replies to a command with a large value, after the replies that are already queued.
    pub(crate) async fn send_value(
        &mut self,
        value: ToSend,
        record: CommandRecord,
    ) -> Result<(), Error> {
        if self.presence.replies != ReplyMode::On {
            self.record_command(record.name);
            return Ok(());
        }
        if !self.try_reserve(value.bytes()) {
            self.refuse(ErrorReply::REPLY_TOO_LONG);
            self.record_command(record.name);
            return Ok(());
        }
        // Make earlier commands visible in the metrics.
        self.flush_metrics();
        let begun = mem::replace(&mut self.begun, clock::now());
        self.elapsed = self.begun - begun;
        let mut value = PendingValue {
            value,
            record,
            begun,
        };
        self.hand_replies_over().await?;
        if let Some(backlog) = &self.backlog {
            value.value = value.value.pinned();
            let Err(Item::Value(returned)) = backlog.push(Item::Value(value)).await else {
                return Ok(());
            };
            value = returned;
            self.catch_up().await?;
        }
        // Start the read now, so that later commands cannot change which value is sent.
        value.value = value.value.start(&self.keyspace).await;
        self.send_or_defer(Some(value), SEND_TIMEOUT).await
    }

    /// Moves the queued replies to the backlog, if there is one. If the backlog has finished,
    /// removes it and leaves the replies queued.
    async fn hand_replies_over(&mut self) -> Result<(), Error> {
        let Some(backlog) = &self.backlog else {
            return Ok(());
        };
        let replies = Item::Replies(self.connection.replies().take_all());
        match backlog.push(replies).await {
            Err(Item::Replies(replies)) => {
                *self.connection.replies() = replies;
                self.catch_up().await?;
            }
            _ => self.queued = MemoryClaim::default(),
        }
        Ok(())
    }

    /// Sends all queued replies and then `value`. After `timeout`, the rest moves to a backlog so
    /// that further commands can run.
    async fn send_or_defer(
        &mut self,
        value: Option<PendingValue>,
        timeout: Duration,
    ) -> Result<(), Error> {
        let Some(writer) = self.connection.take_writer() else {
            return Err(io::Error::from(io::ErrorKind::NotConnected).into());
        };
        let sender = ReplySender {
            writer,
            replies: self.connection.replies().take_all(),
        };
        let state = &self.state;
        let claim = mem::take(&mut self.queued);
        let (keyspace, observer) = (self.keyspace.clone(), state.observer.clone());
        let sending = Sending::new(keyspace, observer, sender, value, claim);
        let capacity = || state.observer.stats().capacity_bytes;
        match sending
            .finish(timeout, state.unread.clone(), capacity)
            .await
        {
            Ok(writer) => self.connection.restore_writer(writer?),
            Err(backlog) => self.backlog = Some(backlog),
        }
        Ok(())
    }

    /// Waits until the backlog has been sent. Replies queued after it stay queued.
    ///
    /// # Errors
    ///
    /// Fails if the connection cannot continue.
    pub(crate) async fn catch_up(&mut self) -> Result<(), Error> {
        if let Some(backlog) = self.backlog.take() {
            self.connection.restore_writer(backlog.sent().await?);
        }
        Ok(())
    }

    /// Queues the reply to the current command, unless the client has turned replies off.
    pub(crate) fn answer(&mut self, answer: Result<Reply, ErrorReply>) {
        let is_push = matches!(answer, Ok(Reply::Pushes(_)));
        if answer.is_ok() && !is_push && self.presence.replies != ReplyMode::On {
            return;
        }
        let reply = match answer {
            Ok(reply) if !self.try_reserve(reply.bytes()) => Err(ErrorReply::REPLY_TOO_LONG),
            answer => answer,
        };
        let replies = self.connection.replies();
        match reply {
            Ok(Reply::Pushes(pushes)) => pushes.iter().for_each(|push| replies.push(push)),
            // An error that a script returned.
            Ok(Reply::Frame(BytesFrame::Error(text))) => {
                self.refuse(ErrorReply::quoting(text.as_bytes()));
            }
            Ok(Reply::Frame(frame)) => replies.frame(&frame),
            Ok(Reply::Map(frame)) => replies.map(&frame),
            Ok(Reply::Maps(maps)) => {
                replies.begin_array(maps.len());
                maps.iter().for_each(|map| replies.map(map));
            }
            Ok(Reply::Elements(count)) => replies.begin_array(count),
            Ok(Reply::NoArray) => replies.null_array(),
            Err(refused) => self.refuse(refused),
        }
    }

    /// Queues a value that already counts against the buffer memory.
    pub(crate) fn answer_buffered(&mut self, value: Bytes) {
        if self.presence.replies == ReplyMode::On {
            let replies = self.connection.replies();
            replies.begin_bulk(value.len() as u64);
            replies.part(value);
            replies.end_bulk();
        }
    }

    /// Queues an error reply.
    pub(crate) fn refuse(&mut self, refused: impl Into<ErrorReply>) {
        let refused = refused.into();
        self.result = CommandResult::Error;
        self.state
            .observer
            .statistics()
            .count_error(refused.as_bytes());
        if self.presence.replies == ReplyMode::On {
            self.connection.replies().error(refused.as_bytes());
        }
    }
}
