//! Serves sessions that a front forwards for its clients.
//!
//! ```text
//! IC.FRONT address
//! ```
//!
//! After this command, the connection carries the commands of a client that connected to the front
//! from `address`. Both sides replace large values with [references](infinicache_wire::front). The
//! client starts unauthenticated, like a direct one, unless the front first restores its session.
//!
//! - [`turn`]: runs one command, and handles the front's own commands.
//! - [`again`]: decides whether a command that was sent to a previous leader can be replayed.
//! - [`ahead`]: tracks what later replayed commands may already have changed.
//! - [`link`]: sends marks to the front between replies.
//! - [`description`]: builds the commands that restore the session.
//! - [`promises`]: records how long the front waits for a session's commands.
//! - [`peer`]: authenticates a front that knows the pool secret.
//! - [`transport`]: refuses a front on a plain connection, if links must be encrypted.

mod again;
mod ahead;
mod description;
pub(crate) mod link;
pub(crate) mod peer;
pub(crate) mod promises;
pub(crate) mod transport;
pub(crate) mod turn;

use bytes::Bytes;
use infinicache_connection::{Input, Output};
use infinicache_wire::{
    front::{PAGES, WAIT},
    key_lease,
    write_reference::WriteReference,
};
use redis_protocol::resp2::types::BytesFrame;

use self::link::FrontLink;
use super::{
    arguments::excerpt,
    error_reply::{Answer, ErrorReply},
    session::RedisSession,
};
use crate::commands::connection;

/// Maximum length in bytes of a client address from a front. Longer ones are truncated.
const MAX_ADDRESS_LEN: usize = 128;

/// Runs `IC.FRONT`: resets the session and hands it to a front.
pub(crate) fn attach_front<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    args: &[Bytes],
) -> Answer {
    if session.front.is_some() {
        return Err(ErrorReply::text(
            "ERR a front is already attached to this connection",
        ));
    }
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let (options, makes_promises) = match &args[2..] {
        [options @ .., last] if is(last, WAIT) => (options, true),
        options => (options, false),
    };
    let holder = match options {
        [] => None,
        [pages] if is(pages, PAGES) => None,
        [pages, lease, holder] if is(pages, PAGES) && is(lease, key_lease::OPTION) => {
            let holder = str::from_utf8(holder).ok().and_then(|it| it.parse().ok());
            Some(holder.ok_or(ErrorReply::SYNTAX)?)
        }
        _ => return Err(ErrorReply::SYNTAX),
    };
    session.proof.transport.check_peer()?;
    session.proof.transport.count_peer();
    let reads_pages = !options.is_empty();
    let mut link = FrontLink::new(session.client.account.clone(), session.proof.is_given);
    link.holder = holder;
    connection::reset(&session.state, &mut session.keyspace, &mut session.client);
    session.keyspace = session.keyspace.through_front(reads_pages);
    let mut reply = session.state.run_id.clone();
    if makes_promises && let Some((promised, promise)) = session.state.promises.register() {
        reply = format!("{reply} {} {}", promised.id, promised.time());
        session.keyspace = session.keyspace.bound_by(promise);
        link.promised = Some(promised);
    }
    session.front = Some(Box::new(link));
    session.connection.limits().allows_references = true;
    session.client.peer = excerpt(&args[1], MAX_ADDRESS_LEN);
    let peer = session.client.peer.clone();
    session.presence.client.attributes().peer = peer;
    Ok(BytesFrame::SimpleString(reply.into()))
}

/// Requires the other side to prove that it knows the pool secret before it is served.
pub(crate) fn expect_peer<R, W>(session: &mut RedisSession<R, W>) {
    session.proof.is_needed = true;
}

/// Returns whether the other side has proved that it knows the pool secret.
pub(crate) fn is_proven_peer<R, W>(session: &RedisSession<R, W>) -> bool {
    session.proof.is_given
}

/// Limits the request size while the client is unauthenticated, here and in its front, if any.
pub(crate) fn limit_unauthenticated<R: Input, W: Output>(session: &mut RedisSession<R, W>) {
    let is_authenticated = session.is_authenticated() && !session.proof.is_missing();
    session.connection.limits().is_unauthenticated = !is_authenticated;
    if let Some(front) = &mut session.front {
        front.set_authenticated(is_authenticated);
    }
}

/// Aborts the writes that the client's front uploaded for commands that were rejected.
pub(crate) fn abort_rejected_writes<R: Input, W: Output>(session: &mut RedisSession<R, W>) {
    for reference in session.connection.take_discarded_references() {
        if let Some(WriteReference { write, .. }) = WriteReference::parse(&reference) {
            session.keyspace.abort_write(write);
        }
    }
}
