//! Sends the `IC.*` commands of [`infinicache_wire::control`] and parses their replies.

use infinicache_engine::Error;
use infinicache_wire::{control::ControlCommand, write_back::BacklogRequest};
use redis_protocol::resp2::types::BytesFrame;
use serde::de::DeserializeOwned;

use crate::{
    connection::Owner,
    control::{
        Control,
        Repeat::{self, Harmless, Never, SameLeader},
    },
    error_reply::{document, unexpected},
};

impl Control {
    /// Lists the objects whose keys start with `prefix` at its origin. Returns the rest of each key
    /// and its size, or `None` if the origin has no listing.
    ///
    /// # Errors
    ///
    /// Fails if the request does, or if the prefix has no origin.
    pub async fn list_origin(&self, prefix: &[u8]) -> Result<Option<Vec<(String, u64)>>, Error> {
        let prefix = prefix.to_vec().into();
        self.query(&ControlCommand::List { prefix }).await
    }

    /// Sends a command and parses its JSON reply.
    pub(crate) async fn query<T: DeserializeOwned>(
        &self,
        command: &ControlCommand,
    ) -> Result<T, Error> {
        document(self.send(command).await?)
    }

    /// Sends a command that opens a write or a read lease. Returns its JSON reply and a guard that
    /// keeps the connection open, or `None` if the reply is nil.
    pub(crate) async fn query_with_owner<T: DeserializeOwned>(
        &self,
        command: &ControlCommand,
    ) -> Result<Option<(T, Owner)>, Error> {
        let answer = self.request_with_owner(repeat(command), command.encode());
        match answer.await? {
            (BytesFrame::Null, _) => Ok(None),
            (opened, owner) => Ok(Some((document(opened)?, owner))),
        }
    }

    /// Pipelines read-only commands, each of which returns JSON, nil or an error.
    pub(crate) async fn query_each<T: DeserializeOwned>(
        &self,
        commands: &[ControlCommand],
    ) -> Result<Vec<Result<Option<T>, Error>>, Error> {
        let requests: Vec<_> = commands.iter().map(ControlCommand::encode).collect();
        let read = |reply| match reply {
            BytesFrame::Null => Ok(None),
            reply => document(reply).map(Some),
        };
        let (replies, _) = self.exchange(Harmless, &requests).await?;
        Ok(replies.into_iter().map(read).collect())
    }

    /// Sends a command and returns its integer reply.
    pub(crate) async fn query_number(&self, command: &ControlCommand) -> Result<u64, Error> {
        number(self.send(command).await?)
    }

    /// Sends a command and discards a successful reply.
    pub(crate) async fn execute(&self, command: &ControlCommand) -> Result<(), Error> {
        self.send(command).await.map(drop)
    }

    async fn send(&self, command: &ControlCommand) -> Result<BytesFrame, Error> {
        self.request(repeat(command), command.encode()).await
    }
}

/// Returns whether `command` is safe to retry. `Open` is, because a write that its client never
/// learned of is aborted when its connection closes or it becomes idle.
fn repeat(command: &ControlCommand) -> Repeat {
    match command {
        ControlCommand::Commit { .. }
        | ControlCommand::Compose { .. }
        | ControlCommand::Delete { .. }
        | ControlCommand::Backlog {
            request:
                BacklogRequest::Delete(_)
                | BacklogRequest::DeleteUnordered(_)
                | BacklogRequest::GiveUp(_)
                | BacklogRequest::SkipLost
                | BacklogRequest::DiscardHeld,
            ..
        }
        | ControlCommand::ReleaseWrite { .. } => Never,
        ControlCommand::Abort { .. }
        | ControlCommand::Release { .. }
        | ControlCommand::Lease(_)
        | ControlCommand::Transfer(_)
        | ControlCommand::Fetch { .. } => SameLeader,
        ControlCommand::Nodes
        | ControlCommand::Open { .. }
        | ControlCommand::Ticket { .. }
        | ControlCommand::Reserve { .. }
        | ControlCommand::Replace { .. }
        | ControlCommand::Locate { .. }
        | ControlCommand::Page { .. }
        | ControlCommand::Warm { .. }
        | ControlCommand::Revalidate { .. }
        | ControlCommand::List { .. }
        | ControlCommand::Backlog { .. }
        | ControlCommand::Keys { .. }
        | ControlCommand::Cached(..)
        | ControlCommand::Evict(..)
        | ControlCommand::Select(_)
        | ControlCommand::Link => Harmless,
    }
}

pub(crate) fn number(answer: BytesFrame) -> Result<u64, Error> {
    match answer {
        BytesFrame::Integer(number) => Ok(u64::try_from(number).unwrap_or(0)),
        other => Err(unexpected(&other)),
    }
}
