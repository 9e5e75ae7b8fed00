//! Decides whether a command may run.
//!
//! [`admit`] is the only check of authentication and ACL rules, and every path calls it. Fast paths
//! call it directly and leave a rejected command to the regular path. That path calls [`enforce`],
//! which also records the rejection and builds the error reply.

use std::{borrow::Cow, time::Duration};

use bytes::Bytes;
use infinicache_cache::{Closed, Keyspace};
use infinicache_connection::{Error, Input, Output};
use infinicache_host::clock;
use infinicache_resp::Command;
use infinicache_wire::{control::ControlCommand, pages::FetchRequest};
use tokio::time;

use crate::{
    acl::{accounts::Refusal, demand::AccessRequest, denials::DeniedAction, selector::Denied},
    commands::connection::client::list,
    error_reply::ErrorReply,
    native::hidden,
    session::{Client, RedisSession, ServerContext},
    table::spec::{Spec, TransactionVerb, Verb, arity_allows},
};

/// How long a command waits for the leader to renew its lease.
const LEASE_WAIT: Duration = Duration::from_secs(1);

/// The interval between checks of the lease.
const LEASE_POLL: Duration = Duration::from_millis(20);

/// Waits briefly for the cache to serve requests if the lease has expired. A majority of the
/// members may just have left, and the remaining ones may be about to renew it.
pub(crate) async fn until_open(keyspace: &Keyspace) -> Result<(), ErrorReply> {
    let mut deadline = None;
    loop {
        match keyspace.check_open() {
            Err(Closed::NoLease) => {
                let now = clock::now();
                if now >= *deadline.get_or_insert(now + LEASE_WAIT) {
                    return Err(Closed::NoLease.into());
                }
                time::sleep(LEASE_POLL).await;
            }
            result => return Ok(result?),
        }
    }
}

/// Ends the read, write or fetch that a refused command was to end, because clients do not repeat those.
/// The reply must stay an error: they also send `IC.RELEASE` to find out whether the cache is open.
async fn free_resources<R: Input, W: Output>(session: &mut RedisSession<R, W>, command: &Command) {
    let keyspace = &session.keyspace;
    match ControlCommand::parse(&command.args) {
        Ok(ControlCommand::Release { lease }) => keyspace.release_lease(lease),
        Ok(ControlCommand::Abort { write }) => keyspace.abort_write(write),
        Ok(ControlCommand::Fetch { key, request })
            if matches!(*request, FetchRequest::End(_)) && session.is_pool_process() =>
        {
            let _ = keyspace
                .fetch_page(&mut session.owned, &key, &request)
                .await;
        }
        _ => {}
    }
}

/// The reason why a client may not run a command.
#[derive(Clone, Copy)]
pub(crate) enum Rejection {
    /// The client has not authenticated, or its user was removed.
    Unauthenticated,
    /// The client's front has replaced the command with an error.
    ByFront,
    /// The command is not allowed in a hidden database.
    Hidden,
    /// The user's ACL rules forbid the command.
    Denied(Denied),
}

/// The source of a command. Redis words an ACL error differently for each.
#[derive(Clone, Copy)]
pub(crate) enum Caller {
    Client,
    /// `EXEC`, for a command that was admitted when it was queued.
    Exec,
    Script,
}

/// Checks that `client` is authenticated and may run the command `args`. Has no side effects.
pub(crate) fn admit(
    state: &ServerContext,
    client: &Client,
    spec: &Spec,
    args: &[Bytes],
) -> Result<(), Rejection> {
    if !client.is_authenticated(state.accounts()) && !spec.flags.contains(&"no_auth") {
        return Err(Rejection::Unauthenticated);
    }
    authorize(client, spec, args)
}

/// The part of [`admit`] that applies inside a transaction or a script. Its client was
/// authenticated when it started, and a password that is set meanwhile must not stop it halfway.
pub(crate) fn authorize(client: &Client, spec: &Spec, args: &[Bytes]) -> Result<(), Rejection> {
    if spec.verb == Verb::Refuse && args.len() > 1 {
        return Err(Rejection::ByFront);
    }
    if client.is_hidden && !hidden::allows(spec.verb) {
        return Err(Rejection::Hidden);
    }
    client.account.check(args).map_err(|refusal| match refusal {
        Refusal::Removed => Rejection::Unauthenticated,
        Refusal::Denied(denied) => Rejection::Denied(denied),
    })
}

/// Checks a command from `caller`, records a denial in `ACL LOG`, and returns the error reply.
pub(crate) fn enforce(
    state: &ServerContext,
    client: &Client,
    spec: &Spec,
    args: &[Bytes],
    caller: Caller,
) -> Result<(), ErrorReply> {
    let admitted = match caller {
        Caller::Client => admit(state, client, spec, args),
        Caller::Exec | Caller::Script => authorize(client, spec, args),
    };
    let denied = match admitted {
        Ok(()) => return Ok(()),
        Err(Rejection::Unauthenticated) => return Err(ErrorReply::NO_AUTH),
        Err(Rejection::ByFront) => return Err(ErrorReply::quoting(&args[1][..])),
        Err(Rejection::Hidden) => return Err(hidden::NOT_ALLOWED),
        Err(Rejection::Denied(denied)) => denied,
    };
    let (reason, object) = match denied {
        Denied::Command => ("command", name(args).into()),
        Denied::Key(at) => ("key", args[at].clone()),
        Denied::Channel(at) => ("channel", args[at].clone()),
    };
    record_denial(state, client, reason, object, client.account.name());
    Err(ErrorReply::quoting(match caller {
        Caller::Client => [b"NOPERM ", &summary(client, args, denied)[..]].concat(),
        Caller::Script => [
            b"ERR ACL failure in script: ",
            &summary(client, args, denied)[..],
        ]
        .concat(),
        Caller::Exec => denied_since_queued(denied).into(),
    }))
}

/// Checks a command that a client has sent, and waits until it can run. Errors take precedence in
/// the same order as in Redis.
///
/// # Errors
///
/// The outer error ends the connection. The inner one is the command's reply.
pub(super) async fn wait_until_runnable<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: &'static Spec,
    command: &Command,
) -> Result<Result<(), ErrorReply>, Error> {
    // Before the checks, so that the client info in `ACL LOG` names the denied command.
    session.presence.set_last_command(spec, &command.args);
    if let Err(refused) = check_call(session, spec, command) {
        return Ok(Err(refused));
    }
    // `IC.FRONT` is never paused: it accesses no data, and the front treats a timeout as a failure.
    if session.presence.hub.pause.is_on() && spec.verb != Verb::Front {
        let hub = session.presence.hub.clone();
        let is_exec = spec.verb == Verb::Transaction(TransactionVerb::Exec);
        let changes_others =
            spec.has_visible_effects() || is_exec && session.transaction.has_visible_effects();
        session.send_all_replies().await?;
        hub.pause.wait(changes_others).await;
        // The permission may have been revoked during the pause.
        if let Err(refused) = check_call(session, spec, command) {
            return Ok(Err(refused));
        }
    }
    if spec.needs_values()
        && let Err(refused) = until_open(&session.keyspace).await
    {
        Box::pin(free_resources(session, command)).await;
        return Ok(Err(refused));
    }
    // As in Redis, queuing a command for `EXEC` counts as using memory.
    let takes_memory = || {
        let is_queued = session.transaction.is_begun() && !spec.bypasses_queue();
        is_queued || spec.flags.contains(&"denyoom")
    };
    Ok(
        if session.state.observer.is_out_of_memory() && takes_memory() {
            Err(ErrorReply::OUT_OF_MEMORY)
        } else {
            Ok(())
        },
    )
}

/// Checks a command's arity, the client's permissions and the connection's mode.
fn check_call<R: Input, W: Output>(
    session: &RedisSession<R, W>,
    spec: &Spec,
    command: &Command,
) -> Result<(), ErrorReply> {
    if !arity_allows(spec.arity, command.count) {
        return Err(ErrorReply::arity(spec.name));
    }
    enforce(
        &session.state,
        &session.client,
        spec,
        &command.args,
        Caller::Client,
    )?;
    let protocol = session.client.protocol;
    session.presence.admit(spec, &command.args, protocol)
}

/// Reads the remaining arguments of an admitted command, and checks its permissions again if there
/// were any.
///
/// # Errors
///
/// The outer error ends the connection. The inner one is the command's reply.
pub(crate) async fn receive<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: &Spec,
    command: Command,
) -> Result<Result<Vec<Bytes>, ErrorReply>, Error> {
    let had_all = command.large.is_none();
    let Some(args) = session.connection.read_all_arguments(command).await? else {
        return Ok(Err(ErrorReply::ARGUMENTS_TOO_LONG));
    };
    let checked = if had_all {
        Ok(())
    } else {
        enforce(&session.state, &session.client, spec, &args, Caller::Client)
    };
    Ok(checked.map(|()| args))
}

/// Returns the error for a queued command whose permission was revoked before `EXEC`.
fn denied_since_queued(denied: Denied) -> String {
    let reason = match denied {
        Denied::Command => "no permission to execute the command or subcommand",
        Denied::Key(_) => "no permission to touch the specified keys",
        Denied::Channel(_) => "no permission to access one of the channels used as arguments",
    };
    format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
         EXEC call. This command is no longer allowed for the following reason: {reason}"
    )
}

/// Records in `ACL LOG` and the metrics that a client was denied `object` as `user`.
pub(crate) fn record_denial(
    state: &ServerContext,
    client: &Client,
    reason: &'static str,
    object: Bytes,
    user: &Bytes,
) {
    state.observer.denied(reason);
    let refused = DeniedAction {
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

/// Returns the denial message for the client itself, which does not name the key or channel.
fn summary(client: &Client, args: &[Bytes], denied: Denied) -> Cow<'static, [u8]> {
    match denied {
        Denied::Command => may_not_run(client.account.name(), name(args)).into(),
        Denied::Key(_) => b"No permissions to access a key".into(),
        Denied::Channel(_) => b"No permissions to access a channel".into(),
    }
}

/// Returns the detailed denial message for an administrator, which names the key or channel.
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
    AccessRequest::of(args).map_or("", |demand| demand.name())
}
