//! ```text
//! IC.FRONT address
//! ```
//!
//! What follows are the commands of a client that has connected to a front from that address; the
//! front says by [references](infinicache_wire::front) where long values are, and the proxy answers in
//! the same way. The client is as unknown as if it had connected here, unless its session is restored
//! before.
//!
//! - [`turn`]: one command, with what a front asks for besides; [`again`]: whether one may be run that
//!   another proxy was sent; [`ahead`]: what those behind it may have changed;
//! - [`link`]: what the proxy tells the front between replies; [`description`]: how the session can be
//!   restored;
//! - [`peer`]: a front that knows the pool's secret.

mod again;
mod ahead;
mod description;
pub(crate) mod link;
pub(crate) mod peer;
pub(crate) mod turn;

use bytes::Bytes;
use infinicache_connection::{Input, Output};
use infinicache_wire::write_reference::WriteReference;
use redis_protocol::resp2::types::BytesFrame;

use self::link::FrontLink;
use super::{
    arguments::excerpt,
    error_reply::{Answer, ErrorReply},
    session::RedisSession,
};
use crate::commands::connection;

/// The longest address of a client that the proxy takes from a front.
const LONGEST: usize = 128;

/// Runs `IC.FRONT`: resets the session and hands it to a front.
pub(crate) fn attach_front<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    args: &[Bytes],
) -> Answer {
    if session.front.is_some() {
        return Err(ErrorReply::text("ERR a front speaks here already"));
    }
    let link = FrontLink::new(session.client.account.clone(), session.proof.is_given);
    connection::reset(&session.state, &mut session.keyspace, &mut session.client);
    session.keyspace = session.keyspace.through_front();
    session.front = Some(Box::new(link));
    session.connection.limits().allows_references = true;
    session.client.peer = excerpt(&args[1], LONGEST);
    let peer = session.client.peer.clone();
    session.presence.client.attributes().peer = peer;
    Ok(BytesFrame::SimpleString(
        session.state.run_id.clone().into(),
    ))
}

/// The proxy serves this connection only once the other side proves that it knows the pool's secret.
pub(crate) fn expect_peer<R, W>(session: &mut RedisSession<R, W>) {
    session.proof.is_needed = true;
}

/// Whether the other side has proved that it knows the pool's secret.
pub(crate) fn is_of_peer<R, W>(session: &RedisSession<R, W>) -> bool {
    session.proof.is_given
}

/// A client that has yet to say who it is may send little; the proxy tells its front, if it has one.
pub(crate) fn limit_unknown<R: Input, W: Output>(session: &mut RedisSession<R, W>) {
    let is_known = session.is_known() && !session.proof.is_missing();
    session.connection.limits().is_unauthenticated = !is_known;
    if let Some(front) = &mut session.front {
        front.know(is_known);
    }
}

/// Gives up what the client's front has sent for commands that were refused.
pub(crate) fn give_up_refused<R: Input, W: Output>(session: &mut RedisSession<R, W>) {
    for reference in session.connection.take_discarded_references() {
        if let Some(WriteReference { write, .. }) = WriteReference::parse(&reference) {
            session.keyspace.abort_write(write);
        }
    }
}
