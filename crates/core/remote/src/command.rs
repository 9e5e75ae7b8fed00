//! The `IC.*` commands of [`infinicache_wire::control`], and how their answers are read.

use infinicache_engine::Error;
use infinicache_wire::control::ControlCommand;
use redis_protocol::resp2::types::{BytesFrame, Resp2Frame};
use serde::de::DeserializeOwned;

use crate::{
    connection::Owner,
    control::{
        Control,
        Repeat::{self, Harmless, Never},
    },
    error_reply::refusal,
};

impl Control {
    /// Sends a command that is answered with a document.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        command: &ControlCommand,
    ) -> Result<T, Error> {
        document(self.send(command).await?)
    }

    /// The same of a command that opens something, with what keeps it open; `None` if there is
    /// nothing to open.
    pub(crate) async fn ask_to_open<T: DeserializeOwned>(
        &self,
        command: &ControlCommand,
    ) -> Result<Option<(T, Owner)>, Error> {
        let answer = self.request_to_open(repeat(command), command.encode());
        match answer.await? {
            (BytesFrame::Null, _) => Ok(None),
            (opened, owner) => Ok(Some((document(opened)?, owner))),
        }
    }

    /// Pipelines read-only commands that are each answered with a document, nil or an error.
    pub(crate) async fn ask_each<T: DeserializeOwned>(
        &self,
        commands: &[ControlCommand],
    ) -> Result<Vec<Result<Option<T>, Error>>, Error> {
        let requests: Vec<_> = commands.iter().map(ControlCommand::encode).collect();
        let read = |reply| match reply {
            BytesFrame::Null => Ok(None),
            BytesFrame::Error(text) => Err(refusal(&text)),
            reply => document(reply).map(Some),
        };
        let replies = self.pipeline(&requests).await?;
        Ok(replies.into_iter().map(read).collect())
    }

    /// Sends a command that is answered with a number.
    pub(crate) async fn ask_number(&self, command: &ControlCommand) -> Result<u64, Error> {
        number(self.send(command).await?)
    }

    /// Sends a command that is answered with nothing but whether it was done.
    pub(crate) async fn tell(&self, command: &ControlCommand) -> Result<(), Error> {
        self.send(command).await.map(drop)
    }

    async fn send(&self, command: &ControlCommand) -> Result<BytesFrame, Error> {
        self.request(repeat(command), command.encode()).await
    }
}

/// A write that its client never heard of is given up when its connection ends, or when it idles; so to open
/// one twice does no harm.
fn repeat(command: &ControlCommand) -> Repeat {
    match command {
        ControlCommand::Commit { .. } | ControlCommand::ReleaseWrite { .. } => Never,
        ControlCommand::Nodes
        | ControlCommand::Open { .. }
        | ControlCommand::Reserve { .. }
        | ControlCommand::Replace { .. }
        | ControlCommand::Abort { .. }
        | ControlCommand::Locate { .. }
        | ControlCommand::Release { .. }
        | ControlCommand::Link => Harmless,
    }
}

fn document<T: DeserializeOwned>(answer: BytesFrame) -> Result<T, Error> {
    match answer {
        BytesFrame::BulkString(json) => serde_json::from_slice(&json)
            .map_err(|error| Error::Protocol(format!("answer cannot be read: {error}"))),
        other => Err(unexpected(&other)),
    }
}

pub(crate) fn number(answer: BytesFrame) -> Result<u64, Error> {
    match answer {
        BytesFrame::Integer(number) => Ok(u64::try_from(number).unwrap_or(0)),
        other => Err(unexpected(&other)),
    }
}

pub(crate) fn unexpected(answer: &BytesFrame) -> Error {
    Error::Protocol(format!("a {:?} is no answer to that", answer.kind()))
}
