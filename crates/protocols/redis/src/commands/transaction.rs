//! ```text
//! MULTI    EXEC    DISCARD
//! WATCH key [key ...]    UNWATCH
//! ```
//!
//! The proxy queues the commands between `MULTI` and `EXEC` and runs them in order with their keys
//! locked, so other clients see all of their changes or none. If a watched key has changed, no
//! command runs. Commands that cannot observe each other's effects run concurrently.
//!
//! A large value is not buffered: it is uploaded as it arrives, and `EXEC` commits it.

mod queue;
mod run;
pub(crate) mod state;
mod watched;

use bytes::Bytes;
use infinicache_connection::{Error, Input, Output};
use infinicache_resp::Command;
use redis_protocol::resp2::types::BytesFrame;

use self::{queue::CommandQueue, state::Transaction, watched::WatchedKeys};
use crate::{
    arguments::keys,
    dispatch::{admission, admission::Caller},
    error_reply::{Answer, ErrorReply},
    session::{
        RedisSession,
        reply::{Flow, ok},
    },
    table::spec::{Spec, TransactionVerb},
};

/// Queues a command for `EXEC`.
///
/// # Errors
///
/// Fails if the connection is no longer usable.
pub(crate) async fn queue<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: &'static Spec,
    command: Command,
) -> Result<Flow, Error> {
    let Some(queue) = &mut session.transaction.queue else {
        unreachable!("commands are queued only after MULTI");
    };
    let (keyspace, connection) = (&session.keyspace, &mut session.connection);
    let had_all = command.large.is_none();
    let received = queue.receive(keyspace, connection, spec, command).await?;
    let queued = received.and_then(|received| {
        let Some(received) = received else {
            return Ok(());
        };
        if !had_all {
            let (state, client) = (&session.state, &session.client);
            admission::enforce(state, client, spec, &received.call(), Caller::Client)?;
        }
        connection.release_arguments();
        queue.push(received, &connection.limits().memory)
    });
    match queued {
        Ok(()) => session.answer(Ok(BytesFrame::SimpleString("QUEUED".into()).into())),
        Err(refused) => {
            session.transaction.refuse();
            session.refuse(refused);
        }
    }
    session.record_command(spec.name);
    Ok(Flow::Continue)
}

/// Runs `MULTI`, `EXEC`, `DISCARD`, `WATCH` or `UNWATCH`.
///
/// # Errors
///
/// Fails if the connection is no longer usable.
pub(crate) async fn run<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: &'static Spec,
    verb: TransactionVerb,
    command: Command,
) -> Result<Flow, Error> {
    let args = match admission::receive(session, spec, command).await? {
        Ok(args) => args,
        Err(refused) => {
            session.refuse(refused);
            session.record_command(spec.name);
            return Ok(Flow::Continue);
        }
    };
    let answer = match verb {
        TransactionVerb::Exec => return run::exec(session, spec.name).await,
        TransactionVerb::Multi => multi(session),
        TransactionVerb::Discard => discard(session),
        TransactionVerb::Watch => watch(session, &args[1..]).await,
        TransactionVerb::Unwatch => {
            session.transaction.watched = WatchedKeys::default();
            Ok(ok())
        }
    };
    session.answer(answer.map(Into::into));
    session.record_command(spec.name);
    Ok(Flow::Continue)
}

fn multi<R, W>(session: &mut RedisSession<R, W>) -> Answer {
    if session.transaction.is_begun() {
        return Err(ErrorReply::text("ERR MULTI calls can not be nested"));
    }
    session.transaction.queue = Some(CommandQueue::default());
    Ok(ok())
}

fn discard<R, W>(session: &mut RedisSession<R, W>) -> Answer {
    if !session.transaction.is_begun() {
        return Err(ErrorReply::text("ERR DISCARD without MULTI"));
    }
    session.transaction = Transaction::default();
    Ok(ok())
}

async fn watch<R: Input, W: Output>(session: &mut RedisSession<R, W>, args: &[Bytes]) -> Answer {
    if session.transaction.is_begun() {
        return Err(ErrorReply::text("ERR WATCH inside MULTI is not allowed"));
    }
    let memory = session.connection.limits().memory.clone();
    for key in keys(args)? {
        let watched = &mut session.transaction.watched;
        watched.watch(&session.keyspace, key, &memory).await?;
    }
    Ok(ok())
}
