//! Queues a session's replies, and decides when to send them.

use std::{io, mem, time::Duration};

use bytes::Buf;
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

/// How long a client may take nothing of its replies before more of its commands are run.
const SEND_TIMEOUT: Duration = Duration::from_millis(50);

/// Bytes of replies that every connection may have queued. For more there has to be memory.
const QUEUED: usize = 64 << 10;

impl<R: Input, W: Output> RedisSession<R, W> {
    /// Sends replies if that is due; whether the client has taken them. If not, they stay queued.
    pub(crate) async fn sends_now(&mut self) -> Result<bool, Error> {
        self.mark_for_front();
        let are_taken = self.connection.flush_if_due(SEND_TIMEOUT).await?;
        if are_taken {
            self.queued = MemoryClaim::default();
        }
        Ok(are_taken)
    }

    /// Queues the marks that the client's front is due, if there is a front.
    fn mark_for_front(&mut self) {
        self.refresh_description();
        if let Some(front) = &mut self.front {
            front.mark(&mut self.connection, || self.keyspace.last_commit());
        }
    }

    /// Whether there is memory for a reply behind those that are queued.
    fn pays_for(&mut self, reply: usize) -> bool {
        let queued = self.connection.replies().remaining() + reply;
        let memory = &self.connection.limits().memory;
        queued <= QUEUED || self.queued.grow_to(memory, queued)
    }

    /// Queues some of what others have for the client, unless it has enough to read.
    pub(super) fn take_messages(&mut self) {
        if !self.presence.client.inbox.has_messages() {
            return;
        }
        // A message may have been published after the permission to receive it was revoked.
        self.check_permissions();
        if self.backlog.as_ref().is_none_or(Backlog::is_through) {
            let inbox = &self.presence.client.inbox;
            inbox.take_batch(self.connection.replies(), self.presence.subscribes());
        }
    }

    /// Sends replies if that is due, or has them sent while other commands are run.
    pub(crate) async fn send_replies(&mut self) -> Result<(), Error> {
        self.take_messages();
        if self.is_behind() {
            self.mark_for_front();
        }
        if self.is_behind() && self.connection.is_reply_due() {
            self.hand_replies_over().await?;
        }
        if self.is_behind() || self.sends_now().await? {
            return Ok(());
        }
        self.send_on(None, Duration::ZERO).await
    }

    /// Sends all replies, or has them sent: what comes next may take long.
    pub(crate) async fn send_all_replies(&mut self) -> Result<(), Error> {
        if self.is_behind() {
            return self.hand_replies_over().await;
        }
        self.send_on(None, Duration::ZERO).await
    }

    /// Sends replies, or has them sent, if they are many.
    pub(crate) async fn send_large_replies(&mut self) -> Result<(), Error> {
        if self.connection.replies().remaining() < QUEUED {
            return Ok(());
        }
        self.send_replies().await
    }

    /// Answers a command with a large value, behind the replies that are queued.
    pub(crate) async fn send_value(
        &mut self,
        value: ToSend,
        record: CommandRecord,
    ) -> Result<(), Error> {
        if self.presence.replies != ReplyMode::On {
            self.answered(record.name);
            return Ok(());
        }
        if !self.pays_for(value.bytes()) {
            self.refuse(ErrorReply::REPLY_TOO_LONG);
            self.answered(record.name);
            return Ok(());
        }
        // What was before is to be seen in the metrics.
        self.tell();
        let begun = mem::replace(&mut self.begun, clock::now());
        self.elapsed = self.begun - begun;
        let mut value = PendingValue {
            value,
            record,
            begun,
        };
        self.hand_replies_over().await?;
        if let Some(backlog) = &self.backlog {
            value.value = value.value.kept();
            let Err(Item::Value(returned)) = backlog.push(Item::Value(value)).await else {
                return Ok(());
            };
            value = returned;
            self.catch_up().await?;
        }
        // It is the value of this moment, whatever is run before all of it is sent.
        value.value = value.value.begun(&self.keyspace).await;
        self.send_on(Some(value), SEND_TIMEOUT).await
    }

    /// Puts the replies that are queued behind those that the client does not read yet, if it has
    /// not read them by now.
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

    /// Sends all that is queued, and then a value; what takes longer than `timeout` is sent while
    /// other commands are run.
    async fn send_on(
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
        let capacity = || state.observer.figures().capacity_bytes;
        match sending
            .finish(timeout, state.unread.clone(), capacity)
            .await
        {
            Ok(writer) => self.connection.restore_writer(writer?),
            Err(backlog) => self.backlog = Some(backlog),
        }
        Ok(())
    }

    /// Waits until the client has taken all replies but those that are queued still.
    ///
    /// # Errors
    ///
    /// When the connection cannot go on.
    pub(crate) async fn catch_up(&mut self) -> Result<(), Error> {
        if let Some(backlog) = self.backlog.take() {
            self.connection.restore_writer(backlog.sent().await?);
        }
        Ok(())
    }

    /// Queues the answer to the command that is being run, unless the client wants none.
    pub(crate) fn answer(&mut self, answer: Result<Reply, ErrorReply>) {
        let is_push = matches!(answer, Ok(Reply::Pushes(_)));
        if answer.is_ok() && !is_push && self.presence.replies != ReplyMode::On {
            return;
        }
        let reply = match answer {
            Ok(reply) if !self.pays_for(reply.bytes()) => Err(ErrorReply::REPLY_TOO_LONG),
            answer => answer,
        };
        let replies = self.connection.replies();
        match reply {
            Ok(Reply::Pushes(pushes)) => pushes.iter().for_each(|push| replies.push(push)),
            // Of a script, which made it itself.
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
