//! Whether a client may run a command.

use std::{borrow::Cow, time::Duration};

use bytes::Bytes;
use infinicache_cache::{Closed, Keyspace};
use infinicache_connection::{Error, Input, Output};
use infinicache_host::clock;
use infinicache_resp::Command;
use tokio::time;

use crate::{
    acl::{accounts::Refusal, demand::Demand, denials::Refused, selector::Denied},
    commands::connection::client::list,
    error_reply::ErrorReply,
    session::{Client, RedisSession, ServerContext},
};

/// How long a command waits for the leader to renew its lease.
const LEASE_WAIT: Duration = Duration::from_secs(1);

/// The interval between checks of the lease.
const LEASE_POLL: Duration = Duration::from_millis(20);

/// Waits briefly for the cache to serve requests. Most members may just have left, and the others
/// may be about to renew the lease.
pub(crate) async fn until_open(keyspace: &Keyspace) -> Result<(), ErrorReply> {
    let mut deadline = None;
    loop {
        match keyspace.check_open() {
            Err(Closed::OutOfTouch) => {
                let now = clock::now();
                if now >= *deadline.get_or_insert(now + LEASE_WAIT) {
                    return Err(Closed::OutOfTouch.into());
                }
                time::sleep(LEASE_POLL).await;
            }
            result => return Ok(result?),
        }
    }
}

/// Lets a client run what `args` call, or says why not.
pub(crate) fn check(
    state: &ServerContext,
    client: &Client,
    args: &[Bytes],
) -> Result<(), ErrorReply> {
    ask(state, client, args, |denied| {
        [b"NOPERM ", &summary(client, args, denied)[..]].concat()
    })
}

/// The same for a command that was let into a transaction, and is to be run now.
pub(crate) fn check_queued(
    state: &ServerContext,
    client: &Client,
    args: &[Bytes],
) -> Result<(), ErrorReply> {
    ask(state, client, args, |denied| {
        let reason = match denied {
            Denied::Command => "no permission to execute the command or subcommand",
            Denied::Key(_) => "no permission to touch the specified keys",
            Denied::Channel(_) => "no permission to access one of the channels used as arguments",
        };
        format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
             EXEC call. This command is no longer allowed for the following reason: {reason}"
        )
        .into()
    })
}

/// The same for a command that a script calls.
pub(crate) fn check_scripted(
    state: &ServerContext,
    client: &Client,
    args: &[Bytes],
) -> Result<(), ErrorReply> {
    ask(state, client, args, |denied| {
        let summary = summary(client, args, denied);
        [b"ERR ACL failure in script: ", &summary[..]].concat()
    })
}

/// Receives the rest of a command that may be run as far as it is known, and looks whether it still
/// may be.
///
/// # Errors
///
/// When the connection cannot go on.
pub(crate) async fn receive<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: Command,
) -> Result<Result<Vec<Bytes>, ErrorReply>, Error> {
    let had_all = command.large.is_none();
    let Some(args) = session.connection.read_all_arguments(command).await? else {
        return Ok(Err(ErrorReply::ARGUMENTS_TOO_LONG));
    };
    let checked = if had_all {
        Ok(())
    } else {
        check(&session.state, &session.client, &args)
    };
    Ok(checked.map(|()| args))
}

/// Notes for `ACL LOG` what a client is refused, and says so by `text`.
fn ask(
    state: &ServerContext,
    client: &Client,
    args: &[Bytes],
    text: impl FnOnce(Denied) -> Vec<u8>,
) -> Result<(), ErrorReply> {
    let denied = match client.account.may(args) {
        Ok(()) => return Ok(()),
        Err(Refusal::Removed) => return Err(ErrorReply::UNKNOWN_CLIENT),
        Err(Refusal::Denied(denied)) => denied,
    };
    let (reason, object) = match denied {
        Denied::Command => ("command", name(args).into()),
        Denied::Key(at) => ("key", args[at].clone()),
        Denied::Channel(at) => ("channel", args[at].clone()),
    };
    note(state, client, reason, object, client.account.name());
    Err(ErrorReply::quoting(text(denied)))
}

/// Notes for `ACL LOG` what a client was refused as `user`.
pub(crate) fn note(
    state: &ServerContext,
    client: &Client,
    reason: &'static str,
    object: Bytes,
    user: &Bytes,
) {
    state.observer.denied(reason);
    let refused = Refused {
        reason,
        context: client.context,
        object,
        user: user.clone(),
    };
    let entry = state.hub.clients.get(client.id);
    let line = entry.map_or_else(String::new, |it| list::line(&it).trim_end().to_owned());
    let mut denials = state.accounts().denials();
    denials.add(refused, line, state.keyspace.now());
}

/// How the proxy tells a client what it may not do.
fn summary(client: &Client, args: &[Bytes], denied: Denied) -> Cow<'static, [u8]> {
    match denied {
        Denied::Command => may_not_run(client.account.name(), name(args)).into(),
        Denied::Key(_) => b"No permissions to access a key".into(),
        Denied::Channel(_) => b"No permissions to access a channel".into(),
    }
}

/// How the proxy tells an administrator what a user may not do.
pub(crate) fn explain(user: &[u8], args: &[Bytes], denied: Denied) -> Vec<u8> {
    let (what, object) = match denied {
        Denied::Command => return may_not_run(user, name(args)),
        Denied::Key(at) => ("key", &args[at]),
        Denied::Channel(at) => ("channel", &args[at]),
    };
    let parts: [&[u8]; 6] = [
        b"User ",
        user,
        b" has no permissions to access the '",
        object,
        b"' ",
        what.as_bytes(),
    ];
    parts.concat()
}

fn may_not_run(user: &[u8], command: &str) -> Vec<u8> {
    let parts: [&[u8]; 5] = [
        b"User ",
        user,
        b" has no permissions to run the '",
        command.as_bytes(),
        b"' command",
    ];
    parts.concat()
}

fn name(args: &[Bytes]) -> &'static str {
    Demand::of(args).map_or("", |demand| demand.name())
}
