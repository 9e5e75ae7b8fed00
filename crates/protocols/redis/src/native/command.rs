//! Parses and validates the `IC.*` commands of smart clients. [`infinicache_wire::control`] defines
//! their syntax, and [`super::control`] runs them.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_cache::{ConnectionResources, Database, Keyspace};
use infinicache_host::boxed;
use infinicache_wire::{
    contents::ContentsRequest,
    control::{AnonymousAccess, CommandError, ControlCommand},
};
use redis_protocol::resp2::types::BytesFrame;

use super::{contents, control, copy_sources};
use crate::{
    acl::accounts::{Account, Accounts},
    arguments::key,
    commands::strings::set_options::with_absolute_expiry,
    error_reply::ErrorReply,
    session::reply::{Flow, ok},
};

/// Parses and runs an `IC.*` command. `IC.LINK` hands the connection to the relay.
#[boxed]
pub(crate) async fn run(
    accounts: &Accounts,
    account: &Arc<Account>,
    keyspace: &mut Keyspace,
    owned: &mut ConnectionResources,
    args: &[Bytes],
) -> Result<(BytesFrame, Flow), ErrorReply> {
    let mut command = ControlCommand::parse(args)?;
    match &mut command {
        ControlCommand::Open {
            key: name, part_of, ..
        } => {
            key(name)?;
            part_of.as_ref().map(key).transpose()?;
        }
        ControlCommand::Locate { key: name, .. }
        | ControlCommand::Ticket { key: name, .. }
        | ControlCommand::Revalidate { key: name }
        | ControlCommand::Warm { key: name, .. }
        | ControlCommand::Backlog { key: name, .. }
        | ControlCommand::Delete { key: name, .. }
        | ControlCommand::Page { key: name, .. }
        | ControlCommand::Fetch { key: name, .. } => {
            key(name)?;
        }
        ControlCommand::Commit {
            write_options,
            attributes,
            tickets,
            ..
        } => {
            if let Some((_, name)) = &tickets.redeems {
                key(name)?;
            }
            copy_sources::remove_unreadable(account, attributes);
            *write_options = with_absolute_expiry(*write_options, keyspace.now())?;
        }
        ControlCommand::Compose {
            key: name,
            options,
            attributes,
            ..
        } => {
            copy_sources::remove_unreadable(account, attributes);
            key(name)?;
            *options = with_absolute_expiry(*options, keyspace.now())?;
        }
        ControlCommand::Select(database) => {
            *keyspace = keyspace.select(Database::hidden(*database));
        }
        ControlCommand::Nodes => {
            let allows_anonymous = accounts.default_account().is_unrestricted();
            let status = control::status(keyspace, AnonymousAccess { allows_anonymous });
            return Ok((status, Flow::Continue));
        }
        ControlCommand::Cached(name, request) => {
            let request = ContentsRequest::clone(request);
            let describing = contents::describe(account, keyspace, name.clone(), request);
            let reply = control::json(&Box::pin(describing).await?);
            return Ok((BytesFrame::BulkString(reply), Flow::Continue));
        }
        ControlCommand::Evict(name, request) => {
            let request = ContentsRequest::clone(request);
            let evicting = contents::evict(account, keyspace, name.clone(), request);
            let reply = control::json(&Box::pin(evicting).await?);
            return Ok((BytesFrame::BulkString(reply), Flow::Continue));
        }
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
            CommandError::InvalidWriteId => Self::text("ERR invalid write ID"),
            CommandError::Options(error) => error.into(),
            CommandError::Attributes(error) => Self::quoting(format!("ERR {error}")),
            // Dispatch has already checked the name and arity against the command table.
            CommandError::Unknown | CommandError::Arity => Self::SYNTAX,
        }
    }
}
