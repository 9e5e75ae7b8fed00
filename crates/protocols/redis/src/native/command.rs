//! The `IC.*` commands of smart clients, which code and place by themselves.
//! [`infinicache_wire::control`] gives their grammar and meaning; [`super::control`] runs them.

use bytes::Bytes;
use infinicache_cache::{ConnectionResources, Keyspace};
use infinicache_wire::control::{CommandError, ControlCommand};
use redis_protocol::resp2::types::BytesFrame;

use super::control;
use crate::{
    arguments::key,
    commands::strings::set_options::dated,
    error_reply::ErrorReply,
    session::reply::{Flow, ok},
};

pub(crate) async fn run(
    keyspace: &Keyspace,
    owned: &mut ConnectionResources,
    args: &[Bytes],
) -> Result<(BytesFrame, Flow), ErrorReply> {
    let mut command = ControlCommand::parse(args)?;
    match &mut command {
        ControlCommand::Open { key: name, .. } | ControlCommand::Locate { key: name, .. } => {
            key(name)?;
        }
        ControlCommand::Commit { terms, .. } => *terms = dated(*terms, keyspace.now())?,
        ControlCommand::Link => {
            return Ok((ok(), Flow::Takeover));
        }
        _ => {}
    }
    Ok((
        control::run(keyspace, owned, command).await?,
        Flow::Continue,
    ))
}

impl From<CommandError> for ErrorReply {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::InvalidWriteId => Self::text("ERR not the id of a write"),
            CommandError::Options(error) => error.into(),
            // The table of commands has seen to it.
            CommandError::Unknown | CommandError::Arity => Self::SYNTAX,
        }
    }
}
