//! Runs one command of a forwarded session.
//!
//! Some commands are the front's own: those that restore a session, and those that annotate the
//! next command. They get [marks](infinicache_wire::front::Mark) or no reply at all, and clients
//! cannot call them.

use std::time::Duration;

use bytes::Bytes;
use infinicache_cache::{Closed, LeaseRequest};
use infinicache_connection::{Error, Input, Output};
use infinicache_host::clock;
use infinicache_resp::Command;
use infinicache_wire::front::{FrontCommand, Mark};
use tokio::time;

use super::{
    super::{session::RedisSession, table},
    again,
    again::Repeat,
    description,
    link::mark,
};
use crate::{
    acl::accounts::Accounts,
    commands::{connection::auth, server::config},
    dispatch::{admission::admit, route},
    notify::message::Message,
    session::{
        presence::ReplyMode,
        reply::{Flow, ok},
    },
    stats::record::CommandResult,
    table::spec::{Spec, TransactionVerb, Verb},
};

/// How long a forwarded command waits for recovery before the front must try another proxy.
const LOADING_WAIT: Duration = Duration::from_secs(5);
/// How long a forwarded command waits for the lease before the front must try another proxy.
const LEASE_WAIT: Duration = Duration::from_secs(1);

/// The interval between checks of whether the cache serves requests.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns whether `command` comes from a front, or from a connection that must prove it is one.
pub(crate) fn is_forwarded<R, W>(session: &RedisSession<R, W>, command: &Command) -> bool {
    session.front.is_some() || session.proof.is_missing() || is_own(session, command)
}

/// Runs a command for which [`is_forwarded`] holds, and queues its reply.
///
/// # Errors
///
/// Fails if the connection cannot continue.
pub(crate) async fn run_forwarded<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: Command,
) -> Result<Flow, Error> {
    if is_own(session, &command) {
        return run_front_command(session, command).await;
    }
    // Without a front, only a connection that has not yet proved the secret can get here.
    let (Some(front), false) = (&mut session.front, session.proof.is_missing()) else {
        return Ok(Flow::HangUp);
    };
    if front.is_restoring {
        return restore(session, command).await;
    }
    let again = front.again.take();
    if again.is_some() {
        front.ahead.advance();
    } else if !front.settled.is_empty() {
        front.settled.clear();
    }
    front.is_running = true;
    let spec = command.args.first().and_then(|name| table::find(name));
    if spec.is_some_and(needs_pool)
        && session.keyspace.check_open().is_err()
        && !wait_until_open(session).await?
    {
        session.connection.put_back(command);
        return Ok(Flow::Away);
    }
    if session.presence.hub.pause.is_on() {
        mark_earlier_commands(session);
    }
    let repeat = match (spec, again) {
        (Some(spec), Some(since)) => again::decide(session, spec, &command, since).await,
        _ => Repeat::Run,
    };
    session
        .keyspace
        .request_key_lease(spec.and_then(|it| lease_request(session, it)));
    let flow = match repeat {
        Repeat::Run => route::execute(session, command).await?,
        answered => answer(session, spec, &command, answered).await?,
    };
    let keeps_session_state =
        spec.is_some_and(|spec| matches!(spec.verb, Verb::Values(_) | Verb::Ping));
    finish_command(session, !keeps_session_state);
    Ok(flow)
}

/// Returns the request for a key lease, if the command is a `GET` that the front could answer itself.
fn lease_request<R, W>(session: &RedisSession<R, W>, spec: &Spec) -> Option<LeaseRequest> {
    let holder = session
        .front
        .as_ref()?
        .holder
        .filter(|_| spec.name == "get")?;
    let identity = (session.client.account.name(), session.keyspace.database());
    let request = session.keyspace.key_leases().request_for(holder, identity);
    // After the request, which a monitor or pause that begins later makes void.
    (session.presence.is_plain() && !session.transaction.is_begun()).then_some(request)
}

/// Records what the finished command changed in the session, for the next marks to the front.
fn finish_command<R: Input, W: Output>(session: &mut RedisSession<R, W>, may_change_session: bool) {
    let is_silent = session.presence.replies != ReplyMode::On;
    let was_silent = session.front.as_ref().is_some_and(|front| front.is_silent);
    // `CLIENT REPLY SKIP` and `CLIENT CACHING` expire after one command, changing the description.
    let may_have_expired = is_silent || was_silent || session.presence.tracking.is_some();
    let described =
        (may_change_session || may_have_expired).then(|| description::describe(session));
    let is_begun = session.transaction.is_begun();
    let taken = session.connection.taken();
    if let Some(front) = &mut session.front {
        front.is_running = false;
        front.is_silent = is_silent;
        front.track_transaction(is_begun, taken);
        if let Some(described) = described {
            front.describe(described);
        }
    }
}

/// Replies to a replayed command without running it.
async fn answer<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: Option<&'static Spec>,
    command: &Command,
    repeat: Repeat,
) -> Result<Flow, Error> {
    if command.large.is_some() {
        session.connection.discard_rest().await?;
    }
    session.reset_result();
    match repeat {
        Repeat::Done => session.answer(Ok(ok().into())),
        _ => session.refuse(again::IN_DOUBT),
    }
    session.record_command(spec.map_or("unknown", |spec| spec.name));
    if spec.is_some_and(|spec| spec.verb == Verb::Transaction(TransactionVerb::Exec)) {
        session.transaction = Default::default();
    }
    session.presence.end_command(false);
    Ok(Flow::Continue)
}

/// Runs a command that restores a session, and discards its reply.
async fn restore<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: Command,
) -> Result<Flow, Error> {
    let spec = command.args.first().and_then(|name| table::find(name));
    if spec.is_some_and(needs_pool)
        && session.keyspace.check_open().is_err()
        && !wait_until_open(session).await?
    {
        return Ok(Flow::Away);
    }
    let queued = session.connection.replies().take_all();
    Box::pin(route::execute(session, command)).await?;
    *session.connection.replies() = queued;
    session.connection.replies().protocol = session.client.protocol;
    let (is_begun, taken) = (session.transaction.is_begun(), session.connection.taken());
    if let Some(front) = &mut session.front {
        front.track_transaction(is_begun, taken);
        // A command rejected in a transaction was also rejected originally, and `EXEC` will fail.
        front.has_failed |= session.result != CommandResult::Ok && !is_begun;
    }
    Ok(Flow::Continue)
}

/// Returns whether a command needs the cache to be serving requests.
fn needs_pool(spec: &Spec) -> bool {
    use TransactionVerb::{Exec, Watch};
    spec.needs_values() || matches!(spec.verb, Verb::Eval(_) | Verb::Transaction(Exec | Watch))
}

/// Reports earlier commands to the front as answered, because the current one may take long.
fn mark_earlier_commands<R: Input, W: Output>(session: &mut RedisSession<R, W>) {
    let committed = session.keyspace.last_commit();
    if let Some(front) = &mut session.front
        && !front.is_restoring
    {
        front.queue_marks(&mut session.connection, 1, committed);
    }
}

/// Waits for the cache to serve requests. Returns false on timeout.
async fn wait_until_open<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
) -> Result<bool, Error> {
    mark_earlier_commands(session);
    session.send_all_replies().await?;
    let begun = clock::now();
    loop {
        let timeout = match session.keyspace.check_open() {
            Ok(()) => return Ok(true),
            Err(Closed::NoLease) => LEASE_WAIT,
            Err(Closed::Loading) => LOADING_WAIT,
        };
        if clock::now() - begun >= timeout {
            return Ok(false);
        }
        time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a command is the front's own. No Redis command has the `IC.` prefix.
fn is_own<R, W>(session: &RedisSession<R, W>, command: &Command) -> bool {
    let Some(name) = command.args.first().filter(|name| name.starts_with(b"IC.")) else {
        return false;
    };
    let is_restoring = session.front.as_ref().map(|front| front.is_restoring);
    let is = |own: &str| **name == *own.as_bytes();
    let makes_promises = session
        .front
        .as_ref()
        .is_some_and(|it| it.promised.is_some());
    match is_restoring {
        None => is(FrontCommand::PEER),
        // Everything after `MULTI` comes from the client, so it must not run as a front command.
        Some(true) if session.transaction.is_begun() => is(FrontCommand::BEGIN),
        Some(_) if is(FrontCommand::WAIT) => makes_promises,
        Some(true) => FrontCommand::RESTORING.into_iter().any(is),
        Some(false) => is(FrontCommand::AGAIN),
    }
}

async fn run_front_command<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: Command,
) -> Result<Flow, Error> {
    let words = session.connection.read_all_arguments(command).await?;
    let Some(command) = words.as_deref().and_then(FrontCommand::parse) else {
        return Ok(Flow::Close);
    };
    match command {
        FrontCommand::Peer(proof) => prove(session, proof.as_ref()),
        FrontCommand::User(name) => log_in(session, &name),
        FrontCommand::Certificate(name) => log_in_by_certificate(session, &name),
        FrontCommand::Since { key, stamp } => {
            let place = (session.keyspace.database(), key);
            session.transaction.continue_from(&place, &stamp);
        }
        FrontCommand::Setting { at, name, value } => restore_setting(session, at, name, value),
        FrontCommand::Account {
            at,
            base,
            name,
            rules,
        } => {
            let (changes, accounts) = (&session.state.runtime_changes, session.state.accounts());
            let is_restored =
                is_peer(session) && changes.restore_user(accounts, at, &base, &name, &rules);
            fail_unless(session, is_restored);
        }
        FrontCommand::Missed => session.transaction.mark_missed(),
        FrontCommand::Ahead { position, words } => {
            if let Some(front) = &mut session.front {
                again::announce(&mut front.ahead, position, &words);
            }
        }
        FrontCommand::Again(since) => {
            if let Some(front) = &mut session.front {
                front.count_own_command();
                front.again = Some(since);
            }
        }
        FrontCommand::Wait { session: id, until } => {
            session.state.promises.extend(id, until);
            if let Some(front) = &mut session.front {
                front.count_own_command();
                front.needs_time = true;
            }
        }
        FrontCommand::Begin => return Ok(begin(session)),
    }
    Ok(Flow::Continue)
}

fn prove<R: Input, W: Output>(session: &mut RedisSession<R, W>, given: Option<&Bytes>) {
    session.reset_result();
    let answer = session
        .proof
        .challenge_or_verify(&session.state.secret, given);
    if session.proof.is_given {
        session.client.account = Accounts::peer_account();
        session.client.is_authenticated = true;
    }
    session.answer(answer.map(Into::into));
    session.record_command("ic.peer");
}

fn log_in<R: Input, W: Output>(session: &mut RedisSession<R, W>, name: &Bytes) {
    let is_logged_in = is_peer(session) && auth::log_in_by_name(session, name);
    fail_unless(session, is_logged_in);
}

/// Restores a configuration parameter if the front or the session's user may set it. Also succeeds
/// if another session has already restored it.
fn restore_setting<R, W>(session: &mut RedisSession<R, W>, at: u64, name: Bytes, value: Bytes) {
    let call = ["CONFIG".into(), "SET".into(), name, value];
    let is_admitted = |spec| admit(&session.state, &session.client, spec, &call).is_ok();
    let may = is_peer(session) || table::find(&call[0]).is_some_and(is_admitted);
    let set = || may.then(|| config::set(&session.state, &call[2..]).ok())?;
    let is_restored = session
        .state
        .runtime_changes
        .restore_setting(at, &call[2], set);
    fail_unless(session, is_restored);
}

/// Returns whether a front that knows the pool secret is restoring the session.
fn is_peer<R, W>(session: &RedisSession<R, W>) -> bool {
    session.front.as_ref().is_some_and(|front| front.is_peer)
}

/// Marks the restore as failed unless `is_restored`. The session then closes instead of starting.
fn fail_unless<R, W>(session: &mut RedisSession<R, W>, is_restored: bool) {
    if let Some(front) = &mut session.front {
        front.has_failed |= !is_restored;
    }
}

/// Logs in as the user that a trusted front found in the client's certificate.
fn log_in_by_certificate<R: Input, W: Output>(session: &mut RedisSession<R, W>, name: &Bytes) {
    if is_peer(session) {
        auth::log_in_by_certificate(session, &String::from_utf8_lossy(name));
    }
}

/// Starts accepting the client's commands, or closes the connection if the restore failed.
fn begin<R: Input, W: Output>(session: &mut RedisSession<R, W>) -> Flow {
    let taken = session.connection.taken();
    let described = description::describe(session);
    let is_silent = session.presence.replies != ReplyMode::On;
    let Some(front) = &mut session.front else {
        return Flow::Close;
    };
    if front.has_failed {
        return Flow::Close;
    }
    front.begin(taken);
    front.describe(described);
    front.is_silent = is_silent;
    if session.presence.tracking.is_some() {
        // The client missed any invalidations during the failover, so invalidate all keys.
        session.presence.client.send(Message::Invalidated {
            keys: None,
            is_redirected: false,
        });
    }
    Flow::Continue
}

/// Queues the final marks for the front. If `is_over`, the session has ended. Otherwise the front
/// should resume it on another proxy.
pub(crate) fn leave<R: Input, W: Output>(session: &mut RedisSession<R, W>, is_over: bool) {
    let committed = session.keyspace.last_commit();
    if let Some(front) = &mut session.front {
        if !front.is_restoring {
            front.queue_marks(&mut session.connection, 0, committed);
        }
        let end = if is_over { Mark::End } else { Mark::Away };
        mark(session.connection.replies(), &end);
    }
}
