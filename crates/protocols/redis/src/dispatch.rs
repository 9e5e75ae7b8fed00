//! Routes a command to its handler.
//!
//! [`dispatch`] is the entry point for every client. It calls [`route::execute`], directly or,
//! for a front, through [`turn`]. That applies the [`admission`] checks and routes the command:
//!
//! - commands on keys go to [`pipeline`], which runs `GET` and `SET` itself and finds the handlers
//!   of the others in [`values`];
//! - commands on the connection or the server go to [`call`];
//! - commands after `MULTI` go to [`transaction`](crate::commands::transaction).
//!
//! [`dispatch_cached`] is a fast path for reads that need no node.

pub(crate) mod admission;
pub(crate) mod batch;
pub(crate) mod call;
mod following;
pub(crate) mod large_keys;
pub(crate) mod named_keys;
pub(crate) mod outcome;
pub(crate) mod pipeline;
pub(crate) mod route;
pub(crate) mod values;

use infinicache_connection::{Error, Input, Output};
use infinicache_resp::Command;

use super::{session::RedisSession, table};
use crate::{forwarded::turn, session::reply::Flow};

/// Runs a command that a client has sent, and queues its reply.
///
/// # Errors
///
/// Fails if the connection cannot continue.
pub(crate) async fn dispatch<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: Command,
) -> Result<Flow, Error> {
    if turn::is_forwarded(session, &command) {
        turn::run_forwarded(session, command).await
    } else {
        route::execute(session, command).await
    }
}

/// Serves a command from the proxy's memory if possible, and returns whether it did. If it did not,
/// the caller must pass the command to [`dispatch`].
pub(crate) fn dispatch_cached<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: &Command,
) -> bool {
    let Some(spec) = command.args.first().and_then(|name| table::find(name)) else {
        return false;
    };
    if !session.presence.is_plain()
        || session.transaction.is_begun()
        || admission::admit(&session.state, &session.client, spec, &command.args).is_err()
    {
        return false;
    }
    session.presence.set_last_command(spec, &command.args);
    pipeline::answer_cached(session, spec, command)
}
