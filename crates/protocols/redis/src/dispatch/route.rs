//! Looks up a command, admits or rejects it, and calls the handler for its kind.

use std::pin::pin;

use bytes::Bytes;
use infinicache_cache::key_changes;
use infinicache_connection::{Error, Input, Output};
use infinicache_host::clock;
use infinicache_resp::Command;
use infinicache_wire::s3_direct;
use tracing::{Instrument, debug_span};

use super::{admission, call, pipeline};
use crate::{
    acl,
    commands::transaction::{self, state::Transaction},
    error_reply::ErrorReply,
    native,
    session::{RedisSession, reply::Flow},
    stats::record::CommandResult,
    table::{
        self,
        spec::{PubSubVerb, Spec, Verb},
    },
};

/// Looks up a command, admits or rejects it, and queues its reply.
///
/// # Errors
///
/// Fails if the connection cannot continue.
pub(crate) async fn execute<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: Command,
) -> Result<Flow, Error> {
    session.reset_result();
    session.client.context = session.transaction.context();
    let spec = command.args.first().and_then(|name| table::find(name));
    let _in_use = spec.and_then(|spec| session.state.observer.last_use().running(spec.name));
    let admitted = match spec {
        Some(spec) => admission::wait_until_runnable(session, spec, &command).await?,
        None => Ok(()),
    };
    let flow = match (spec, admitted) {
        (Some(spec), Ok(())) => match session.presence.author(spec.name) {
            Some(author) => {
                let running = route(session, spec, command);
                Box::pin(key_changes::on_behalf_of(author, running)).await
            }
            None => route(session, spec, command).await,
        },
        (spec, admitted) => {
            session.transaction.refuse();
            // Make earlier commands visible in the metrics.
            session.flush_metrics();
            let flow = match admitted {
                Ok(()) => reject_unknown(session, command).await,
                Err(refused) => reject(session, &command, refused).await,
            };
            report(session, spec.map_or("unknown", |spec| spec.name), flow)
        }
    };
    let is_client_command = spec.is_some_and(|spec| spec.verb == Verb::Client);
    let keeps_caching_flag = is_client_command || session.transaction.is_begun();
    session.presence.end_command(keeps_caching_flag);
    match flow {
        Ok(Flow::Continue | Flow::Immediate) if session.presence.is_closing => Ok(Flow::Close),
        // An event loop would hand this session back immediately.
        Ok(Flow::Immediate) if !session.presence.is_plain() => Ok(Flow::Continue),
        flow => flow,
    }
}

/// Passes an admitted command to the module that runs or queues it, and feeds monitors.
async fn route<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: &'static Spec,
    command: Command,
) -> Result<Flow, Error> {
    if session.transaction.is_begun() && !spec.bypasses_queue() {
        let flow = transaction::queue(session, spec, command).await;
        session.publish_attributes();
        return flow;
    }
    session.presence.track_reads(spec, &command.args);
    let is_monitored = session.presence.hub.monitors.is_active();
    let mut monitored = is_monitored.then(|| command.args.clone());
    // Monitors must see a script before the commands that it calls.
    if matches!(spec.verb, Verb::Eval(_))
        && let Some(args) = monitored.take()
    {
        session.feed_monitors(&args);
    }
    let span = debug_span!("command", command = spec.name);
    let flow = match spec.verb {
        Verb::Values(verb) => {
            // Pin first, or this large future would be copied into the instrumented one.
            let running = pin!(pipeline::run_pipelined(session, spec, verb, command));
            running.instrument(span).await
        }
        Verb::Transaction(verb) => {
            session.flush_metrics();
            let running = transaction::run(session, spec, verb, command);
            let flow = running.instrument(span).await;
            session.publish_attributes();
            flow
        }
        Verb::Smart(_)
            if let mut commands = native::pipeline::take_following(session, spec, &command)
                && !commands.is_empty() =>
        {
            commands.insert(0, command.args);
            native::pipeline::run(session, spec, commands)
                .instrument(span)
                .await;
            Ok(Flow::Continue)
        }
        _ => {
            // Make earlier commands visible in the metrics, which this command may read.
            session.flush_metrics();
            let name = name(spec, &command.args);
            let flow = run_session_command(session, spec, command)
                .instrument(span)
                .await;
            report(session, name, flow)
        }
    };
    // Workers wait for tasks even in an idle cache.
    if let Some(args) = monitored
        && spec.name != "ic.transfer"
    {
        session.feed_monitors(&args);
    }
    flow
}

/// Returns a command's name, or a name such as `client|id` for a subcommand.
fn name(spec: &Spec, args: &[Bytes]) -> &'static str {
    let called = spec.is_container().then(|| acl::name(args));
    called.flatten().unwrap_or(spec.name)
}

/// Records a finished command in the metrics. It counts as an error if it ended the connection.
fn report<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    name: &'static str,
    flow: Result<Flow, Error>,
) -> Result<Flow, Error> {
    if flow.is_err() {
        session.result = CommandResult::Error;
    }
    session.record_command(name);
    flow
}

/// Runs a command on the connection or the server, or rejects it if its arguments are too large.
async fn run_session_command<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: &'static Spec,
    command: Command,
) -> Result<Flow, Error> {
    if spec.verb == Verb::Reset {
        session.transaction = Transaction::default();
    }
    let args = match admission::receive(session, spec, command).await? {
        Ok(args) => args,
        Err(refused) => {
            session.refuse(refused);
            return Ok(Flow::Continue);
        }
    };
    let (answer, flow) = match call::call_in_session(session, spec.verb, &args).await {
        Ok((reply, flow)) => (Ok(reply), flow),
        Err(refused) => (Err(refused), Flow::Continue),
    };
    // These two wait on purpose.
    if spec.verb.is_logged() && !matches!(spec.name, "ic.lease" | "ic.transfer") {
        session.record_slow_log_with(spec, &args, args.len(), clock::now() - session.begun);
    }
    let is_unsubscribed = matches!(
        spec.verb,
        Verb::Reset | Verb::PubSub(PubSubVerb::Unsubscribe(_))
    );
    if is_unsubscribed {
        // Messages published before the unsubscribe must precede its reply.
        let inbox = &session.presence.client.inbox;
        inbox.take_all(session.connection.replies(), true);
    }
    if matches!(spec.group, "connection") && !matches!(spec.verb, Verb::Ping | Verb::Echo) {
        session.publish_attributes();
    }
    session.answer(answer);
    Ok(flow)
}

/// Rejects a command that is not in the table.
async fn reject_unknown<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    command: Command,
) -> Result<Flow, Error> {
    let Some((name, args)) = command.args.split_first() else {
        return reject(session, &command, ErrorReply::ARGUMENTS_TOO_LONG).await;
    };
    // A browser may have been tricked into sending HTTP to this port. Like Redis, disconnect before
    // the request body is run as commands.
    if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
        session.result = CommandResult::Error;
        return Ok(Flow::HangUp);
    }
    if name.eq_ignore_ascii_case(s3_direct::PORT_COMMAND.as_bytes()) {
        let reply = session.state.ports.reply(args.first().map(|it| &it[..]));
        let reply = ErrorReply::quoting(reply);
        return reject(session, &command, reply).await;
    }
    let mut quoted = Vec::new();
    for arg in args {
        let Some(room) = 128usize.checked_sub(quoted.len()).filter(|&room| room > 0) else {
            break;
        };
        quoted.extend([b"'", truncate_for_error(arg, room), b"' "].concat());
    }
    let text = [
        b"ERR unknown command '",
        truncate_for_error(name, 128),
        b"', with args beginning with: ",
        &quoted,
    ];
    let refused = ErrorReply::quoting(text.concat());
    reject(session, &command, refused).await
}

/// Truncates an argument as Redis does in errors: at `length` bytes or at the first NUL byte.
fn truncate_for_error(arg: &[u8], length: usize) -> &[u8] {
    let arg = &arg[..arg.len().min(length)];
    arg.split(|&byte| byte == 0).next().unwrap_or_default()
}

/// Rejects a command, and discards any part of it that is still in the socket.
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
