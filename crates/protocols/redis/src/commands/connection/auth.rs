//! ```text
//! AUTH [username] password
//! ```
//!
//! Without a name, the user is `default`.

use bytes::Bytes;
use infinicache_cache::Namespace;
use infinicache_connection::{Input, Output};
use tracing::debug;

use crate::{
    acl::users::DEFAULT,
    dispatch::admission,
    error_reply::{Answer, ErrorReply},
    session::{Client, RedisSession, ServerContext, reply::ok},
};

pub(crate) fn run(state: &ServerContext, client: &mut Client, args: &[Bytes]) -> Answer {
    match args {
        [_, _] if state.accounts().default_account().has_nopass() => {
            return Err(ErrorReply::text(
                "ERR AUTH <password> called without any password configured for the default user. \
             Are you sure your configuration is correct?",
            ));
        }
        [name, given] => check(state, client, name, DEFAULT, given)?,
        [name, user, given] => check(state, client, name, user, given)?,
        _ => return Err(ErrorReply::SYNTAX),
    }
    Ok(ok())
}

/// Lets a client in, if there is such a user and that is its password. `command` is what it called.
pub(crate) fn check(
    state: &ServerContext,
    client: &mut Client,
    command: &Bytes,
    user: &[u8],
    given: &[u8],
) -> Result<(), ErrorReply> {
    let Some(account) = state.accounts().authenticate(user, given) else {
        admission::note(
            state,
            client,
            "auth",
            command.clone(),
            &Bytes::copy_from_slice(user),
        );
        return Err(ErrorReply::WRONG_PASSWORD);
    };
    let is_elsewhere = account.prefix() != client.account.prefix();
    let entry = state.hub.clients.get(client.id);
    if is_elsewhere && entry.is_some_and(|it| it.depends_on_prefix()) {
        return Err(ErrorReply::text(
            "ERR AUTH as a user with another prefix is not possible in a transaction, or while keys \
             are watched or tracked, or channels subscribed to",
        ));
    }
    client.account = account;
    client.is_known = true;
    Ok(())
}

/// The client has proved that it is the user of this name. If there is none, or it is off, the client
/// has to authenticate as any other.
pub(crate) fn log_in_by_certificate<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    user: &str,
) {
    if !log_in_by_name(session, user.as_bytes()) {
        debug!(user, "a certificate names no user");
    }
}

/// The client is known to be the user of this name; whether there is one that is on.
pub(crate) fn log_in_by_name<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    user: &[u8],
) -> bool {
    let Some(account) = session.state.accounts().enabled_account(user) else {
        return false;
    };
    session.client.account = account;
    session.client.is_known = true;
    follow_user(session);
    session.introduce();
    true
}

/// All that a client names is behind the prefix of its user from now on.
pub(crate) fn follow_user<R, W>(session: &mut RedisSession<R, W>) {
    let prefix = session.client.account.prefix();
    if *prefix == session.keyspace.namespace().prefix {
        return;
    }
    session.keyspace = session.keyspace.with_namespace(Namespace {
        database: session.keyspace.database(),
        prefix: prefix.clone(),
    });
    session.presence.follow_user(prefix.clone());
}
