//! Runs a command on a client's connection or the server, at once or for `EXEC`.

use bytes::Bytes;
use infinicache_connection::{Input, Output};

use super::call::Call;
use crate::{
    commands::{connection::auth, scripting::eval},
    error_reply::ErrorReply,
    forwarded,
    session::{
        RedisSession,
        reply::{Flow, Reply},
    },
    table::spec::Verb,
};

/// Runs a command whose arguments are all here, which may be a script with commands of its own.
pub(crate) async fn run<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    verb: Verb,
    args: &[Bytes],
) -> Result<(Reply, Flow), ErrorReply> {
    if verb == Verb::Front {
        return Ok((forwarded::run(session, args)?.into(), Flow::Continue));
    }
    let call = Call {
        state: &session.state,
        keyspace: &mut session.keyspace,
        client: &mut session.client,
        presence: &mut session.presence,
        owned: &mut session.owned,
        args,
    };
    let answer = match verb {
        Verb::Eval(form) => {
            let answer = eval::run(call, form).await;
            answer.map(|frame| (frame.into(), Flow::Continue))
        }
        _ => call.run(verb).await,
    };
    // It may be another by now, whatever the answer is.
    auth::follow_user(session);
    session.connection.replies().protocol = session.client.protocol;
    answer
}
