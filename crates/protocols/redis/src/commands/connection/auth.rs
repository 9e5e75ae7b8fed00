//! ```text
//! AUTH [username] password
//! ```
//!
//! Authenticates the connection. The username defaults to `default`.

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

/// Authenticates the client as `user` with the password `given`. A failure is recorded in the ACL
/// log under `command`.
pub(crate) fn check(
    state: &ServerContext,
    client: &mut Client,
    command: &Bytes,
    user: &[u8],
    given: &[u8],
) -> Result<(), ErrorReply> {
    let Some(account) = state.accounts().authenticate(user, given) else {
        admission::record_denial(
            state,
            client,
            "auth",
            command.clone(),
            &Bytes::copy_from_slice(user),
        );
        return Err(ErrorReply::WRONG_PASSWORD);
    };
    let changes_prefix = account.prefix() != client.account.prefix();
    let entry = state.hub.clients.get(client.id);
    if changes_prefix && entry.is_some_and(|it| it.depends_on_prefix()) {
        return Err(ErrorReply::text(
            "ERR cannot AUTH as a user with another prefix inside a transaction or while \
             watching keys, tracking keys or subscribed to channels",
        ));
    }
    client.account = account;
    client.is_authenticated = true;
    Ok(())
}

/// Logs in the user named by a verified client certificate. If that user does not exist or is
/// disabled, the client must authenticate like any other.
pub(crate) fn log_in_by_certificate<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    user: &str,
) {
    if !log_in_by_name(session, user.as_bytes()) {
        debug!(user, "client certificate does not name an enabled user");
    }
}

/// Logs in a client whose identity has already been verified. Returns false if `user` does not
/// exist or is disabled.
pub(crate) fn log_in_by_name<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    user: &[u8],
) -> bool {
    let Some(account) = session.state.accounts().enabled_account(user) else {
        return false;
    };
    session.client.account = account;
    session.client.is_authenticated = true;
    apply_user_prefix(session);
    session.publish_attributes();
    true
}

/// Applies the prefix of the current user to all keys and channels that the client names.
pub(crate) fn apply_user_prefix<R, W>(session: &mut RedisSession<R, W>) {
    let prefix = session.client.account.prefix();
    if *prefix == session.keyspace.namespace().prefix {
        return;
    }
    session.keyspace = session.keyspace.with_namespace(Namespace {
        database: session.keyspace.database(),
        prefix: prefix.clone(),
    });
    session.presence.set_prefix(prefix.clone());
}
