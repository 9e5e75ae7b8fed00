//! From a command's name to its file.

pub(crate) mod batch;
pub(crate) mod call;
pub(crate) mod invoke;
pub(crate) mod large_keys;
pub(crate) mod named_keys;
pub(crate) mod outcome;
pub(crate) mod permit;
pub(crate) mod pipeline;
pub(crate) mod values;

use std::pin::pin;

use bytes::Bytes;
use infinicache_cache::key_changes;
use infinicache_connection::{Error, Input, Output};
use infinicache_host::clock;
use infinicache_resp::Command;
use tracing::{Instrument, debug_span};

use self::permit::until_open;
use super::{error_reply::ErrorReply, session::RedisSession, table};
use crate::{
    acl,
    commands::{transaction, transaction::state::Transaction},
    session::reply::Flow,
    stats::record::CommandResult,
    table::spec::{PubSubVerb, Spec, TransactionVerb, Verb, admits},
};

/// Answers a command if that takes nothing but what is at hand; whether it did.
pub(crate) fn answer_now<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: &Command,
) -> bool {
    let spec = command.args.first().and_then(|name| table::find(name));
    let may_be_run = session.is_known() && session.presence.is_plain();
    spec.is_some_and(|spec| {
        may_be_run
            && !session.transaction.is_begun()
            && session.client.account.may(&command.args).is_ok()
            && {
                session.presence.note(spec, &command.args);
                pipeline::answer_now(session, spec, command)
            }
    })
}

/// Runs one command and queues its reply.
///
/// # Errors
///
/// When the connection cannot go on.
pub(crate) async fn run<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: Command,
) -> Result<Flow, Error> {
    session.forget_result();
    session.client.context = session.transaction.context();
    let spec = command.args.first().and_then(|name| table::find(name));
    let _in_use = spec.and_then(|spec| session.state.observer.last_use().running(spec.name));
    let admitted = match spec {
        Some(spec) => admit(session, spec, &command).await?,
        None => Ok(()),
    };
    let flow = match (spec, admitted) {
        (Some(spec), Ok(())) => match session.presence.author(spec.name) {
            Some(author) => {
                let running = run_admitted(session, spec, command);
                Box::pin(key_changes::on_behalf_of(author, running)).await
            }
            None => run_admitted(session, spec, command).await,
        },
        (spec, admitted) => {
            session.transaction.refuse();
            // What was before is to be seen in the metrics.
            session.tell();
            let flow = match admitted {
                Ok(()) => unknown(session, command).await,
                Err(refused) => reject(session, &command, refused).await,
            };
            report(session, spec.map_or("unknown", |spec| spec.name), flow)
        }
    };
    let is_of_client = spec.is_some_and(|spec| spec.verb == Verb::Client);
    let is_next_to_come = is_of_client || session.transaction.is_begun();
    session.presence.end_command(is_next_to_come);
    match flow {
        Ok(Flow::Continue | Flow::Immediate) if session.presence.is_closing => Ok(Flow::Close),
        // An event loop would give it back at once.
        Ok(Flow::Immediate) if !session.presence.is_plain() => Ok(Flow::Continue),
        flow => flow,
    }
}

/// Runs a command, or queues it, and tells others of it who want to hear of any.
async fn run_admitted<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: &'static Spec,
    command: Command,
) -> Result<Flow, Error> {
    if session.transaction.is_begun() && !transaction::is_run_at_once(spec) {
        let flow = transaction::queue(session, spec, command).await;
        session.introduce();
        return flow;
    }
    session.presence.track_reads(spec, &command.args);
    let is_seen = session.presence.hub.monitors.are_some();
    let mut seen = is_seen.then(|| command.args.clone());
    // Its own commands come after it.
    if matches!(spec.verb, Verb::Eval(_))
        && let Some(args) = seen.take()
    {
        session.show(&args);
    }
    let span = debug_span!("command", command = spec.name);
    let flow = match spec.verb {
        Verb::Values(verb) => {
            // Pinned first: a large future would be copied into the one with the span.
            let running = pin!(pipeline::run(session, spec, verb, command));
            running.instrument(span).await
        }
        Verb::Transaction(verb) => {
            session.tell();
            let running = transaction::run(session, spec, verb, command);
            let flow = running.instrument(span).await;
            session.introduce();
            flow
        }
        _ => {
            // What was before is to be seen in the metrics.
            session.tell();
            let name = name(spec, &command.args);
            let flow = whole(session, spec, command).instrument(span).await;
            report(session, name, flow)
        }
    };
    if let Some(args) = seen {
        session.show(&args);
    }
    flow
}

/// A command's name; that of a subcommand is like `client|id`.
fn name(spec: &Spec, args: &[Bytes]) -> &'static str {
    let called = spec.is_container().then(|| acl::name(args));
    called.flatten().unwrap_or(spec.name)
}

/// Reports a command that was answered, or has ended the connection.
fn report<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    name: &'static str,
    flow: Result<Flow, Error>,
) -> Result<Flow, Error> {
    if flow.is_err() {
        session.result = CommandResult::Error;
    }
    session.answered(name);
    flow
}

/// Whether a command may be run, once it need not wait any more; if not, what it is refused with.
///
/// # Errors
///
/// When the connection cannot go on.
async fn admit<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: &'static Spec,
    command: &Command,
) -> Result<Result<(), ErrorReply>, Error> {
    // Before the checks: `ACL LOG` shows the command that was refused.
    session.presence.note(spec, &command.args);
    if let Err(refused) = check(session, spec, command) {
        return Ok(Err(refused));
    }
    // A front that begins to speak asks for nothing yet, and takes silence for a failure.
    if session.presence.hub.pause.is_on() && spec.verb != Verb::Front {
        let hub = session.presence.hub.clone();
        let is_exec = spec.verb == Verb::Transaction(TransactionVerb::Exec);
        let changes_others =
            spec.changes_others() || is_exec && session.transaction.changes_others();
        session.send_all_replies().await?;
        hub.pause.pass(changes_others).await;
        // The user may have lost the permission meanwhile.
        if let Err(refused) = check(session, spec, command) {
            return Ok(Err(refused));
        }
    }
    if spec.needs_values()
        && let Err(refused) = until_open(&session.keyspace).await
    {
        return Ok(Err(refused));
    }
    // As Redis has it, what waits for `EXEC` takes memory too.
    let takes_memory = || {
        let is_queued = session.transaction.is_begun() && !transaction::is_run_at_once(spec);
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

/// Whether a client may call a command as it does.
fn check<R: Input, W: Output>(
    session: &RedisSession<R, W>,
    spec: &Spec,
    command: &Command,
) -> Result<(), ErrorReply> {
    if !admits(spec.arity, command.count) {
        return Err(ErrorReply::arity(spec.name));
    }
    if !session.is_known() && !spec.flags.contains(&"no_auth") {
        return Err(ErrorReply::UNKNOWN_CLIENT);
    }
    if let (Verb::Refuse, [_, reason, ..]) = (spec.verb, &command.args[..]) {
        return Err(ErrorReply::quoting(&reason[..]));
    }
    permit::check(&session.state, &session.client, &command.args)?;
    let protocol = session.client.protocol;
    session.presence.admit(spec, &command.args, protocol)
}

/// Runs a command on the connection or the server, if all its arguments can be held.
async fn whole<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: &'static Spec,
    command: Command,
) -> Result<Flow, Error> {
    if spec.verb == Verb::Reset {
        session.transaction = Transaction::default();
    }
    let args = match permit::receive(session, command).await? {
        Ok(args) => args,
        Err(refused) => {
            session.refuse(refused);
            return Ok(Flow::Continue);
        }
    };
    let (answer, flow) = match invoke::run(session, spec.verb, &args).await {
        Ok((reply, flow)) => (Ok(reply), flow),
        Err(refused) => (Err(refused), Flow::Continue),
    };
    if spec.verb.is_logged() {
        session.note_run(spec, &args, args.len(), clock::now() - session.begun);
    }
    let is_unsubscribed = matches!(
        spec.verb,
        Verb::Reset | Verb::PubSub(PubSubVerb::Unsubscribe(_))
    );
    if is_unsubscribed {
        // What was published until then comes before the reply.
        let inbox = &session.presence.client.inbox;
        inbox.take_all(session.connection.replies(), true);
    }
    if matches!(spec.group, "connection") && !matches!(spec.verb, Verb::Ping | Verb::Echo) {
        session.introduce();
    }
    session.answer(answer);
    Ok(flow)
}

async fn unknown<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: Command,
) -> Result<Flow, Error> {
    let Some((name, args)) = command.args.split_first() else {
        return reject(session, &command, ErrorReply::ARGUMENTS_TOO_LONG).await;
    };
    // A browser that was made to send HTTP here: as Redis does, hang up before
    // what it sends next is taken for commands.
    if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
        session.result = CommandResult::Error;
        return Ok(Flow::HangUp);
    }
    let mut quoted = Vec::new();
    for arg in args {
        let Some(room) = 128usize.checked_sub(quoted.len()).filter(|&room| room > 0) else {
            break;
        };
        quoted.extend([b"'", shown(arg, room), b"' "].concat());
    }
    let text = [
        b"ERR unknown command '",
        shown(name, 128),
        b"', with args beginning with: ",
        &quoted,
    ];
    let refused = ErrorReply::quoting(text.concat());
    reject(session, &command, refused).await
}

/// What Redis shows of an argument: it ends at its first zero byte.
fn shown(arg: &[u8], length: usize) -> &[u8] {
    let arg = &arg[..arg.len().min(length)];
    arg.split(|&byte| byte == 0).next().unwrap_or_default()
}

/// Refuses a command of which a part may not have been read.
async fn reject<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: &Command,
    refused: ErrorReply,
) -> Result<Flow, Error> {
    if command.large.is_some() {
        session.connection.discard_rest().await?;
    }
    session.refuse(refused);
    session.result = CommandResult::Rejected;
    Ok(Flow::Continue)
}
