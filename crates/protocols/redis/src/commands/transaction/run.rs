//! `EXEC`: runs what was queued.

use std::mem;

use bytes::Bytes;
use infinicache_cache::{ScriptTurn, key_changes};
use infinicache_connection::{Error, Input, Output};
use infinicache_host::clock;
use infinicache_resp::{ClientMemory, MemoryClaim};

use super::{
    queue::{Queued, QueuedArguments},
    watched::WatchedKeys,
};
use crate::{
    commands::scripting::eval,
    dispatch::{
        admission,
        admission::{Caller, until_open},
        batch::Batch,
        call,
        outcome::{Done, Outcome},
        pipeline,
    },
    error_reply::ErrorReply,
    session::{
        RedisSession,
        reply::{Flow, Reply},
    },
    table::spec::{PubSubVerb, Spec, Topic, ValueVerb, Verb},
};

/// Runs the commands that were queued, and replies with what each is answered with.
///
/// # Errors
///
/// When the connection cannot go on.
pub(super) async fn exec<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    name: &'static str,
) -> Result<Flow, Error> {
    let Some(queue) = session.transaction.queue.take() else {
        session.refuse(ErrorReply::text("ERR EXEC without MULTI"));
        session.answered(name);
        return Ok(Flow::Continue);
    };
    let watched = mem::take(&mut session.transaction.watched);
    // What `CLIENT REPLY` says among them is for what comes after.
    let mode = session.presence.replies;
    let ran = if queue.is_refused {
        Err(ErrorReply::text(
            "EXECABORT Transaction discarded because of previous errors.",
        ))
    } else if session.state.observer.is_out_of_memory() && takes_memory(&queue.commands) {
        Err(ErrorReply::text(
            "EXECABORT Transaction discarded because of: OOM command not allowed when used memory > \
             'maxmemory'.",
        ))
    } else {
        run(session, queue.commands, watched).await
    };
    let after = mem::replace(&mut session.presence.replies, mode);
    let answered = answer(session, name, ran).await;
    session.presence.replies = after;
    answered
}

/// Whether values may take more memory after some commands.
fn takes_memory(commands: &[Queued]) -> bool {
    let mut flags = commands.iter().flat_map(|queued| queued.spec.flags);
    flags.any(|flag| *flag == "denyoom")
}

async fn answer<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    name: &'static str,
    ran: Result<Option<Outcomes>, ErrorReply>,
) -> Result<Flow, Error> {
    let outcomes = match ran {
        Ok(Some(outcomes)) => outcomes,
        Ok(None) => {
            session.answer(Ok(Reply::NoArray));
            session.answered(name);
            return Ok(Flow::Continue);
        }
        Err(refused) => {
            session.refuse(refused);
            session.answered(name);
            return Ok(Flow::Continue);
        }
    };
    session.answer(Ok(Reply::Elements(outcomes.all.len())));
    session.answered(name);
    for (name, outcome) in outcomes.all {
        session.forget_result();
        pipeline::answer(session, name, outcome).await?;
        session.send_large_replies().await?;
    }
    Ok(Flow::Continue)
}

/// What commands were answered with.
struct Outcomes {
    all: Vec<(&'static str, Outcome)>,
    /// Bytes that they take.
    bytes: usize,
    claim: MemoryClaim,
}

impl Outcomes {
    /// Adds one; if there is no memory for it, it is that.
    fn push(&mut self, name: &'static str, outcome: Outcome, memory: &ClientMemory) {
        let bytes = self.bytes + outcome.bytes();
        if self.claim.grow_to(memory, bytes) {
            self.bytes = bytes;
            self.all.push((name, outcome));
        } else {
            let refused = Done::refused(ErrorReply::REPLY_TOO_LONG, None);
            self.all.push((name, Outcome::Done(refused)));
        }
    }
}

/// What the commands are answered with; `None` if a key that was watched has been changed.
async fn run<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    commands: Vec<Queued>,
    watched: WatchedKeys,
) -> Result<Option<Outcomes>, ErrorReply> {
    if watched.len() > 0 || commands.iter().any(|queued| queued.spec.needs_values()) {
        until_open(&session.keyspace).await?;
    }
    let mut keys: Vec<_> = watched.keys().collect();
    let mut database = session.keyspace.database();
    for queued in &commands {
        queued.keys(&mut database, &mut keys);
    }
    let free = session.keyspace.clone();
    let turn = |queued: &Queued| match queued.spec.verb {
        Verb::Eval(form) => eval::turn(&session.state.scripts, form, &queued.call()),
        _ => ScriptTurn::Concurrent,
    };
    let exclusive = commands
        .iter()
        .map(turn)
        .find(|it| *it == ScriptTurn::Exclusive);
    let turn = exclusive.unwrap_or(ScriptTurn::Concurrent);
    session.keyspace = free.isolate(&keys, turn).await;
    let outcomes = if watched.are_changed() {
        None
    } else {
        Some(run_held(session, commands).await)
    };
    session.keyspace = free.select(session.keyspace.database());
    Ok(outcomes)
}

/// Runs commands on the session's store, which holds their keys.
async fn run_held<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    commands: Vec<Queued>,
) -> Outcomes {
    let memory = session.connection.limits().memory.clone();
    let mut outcomes = Outcomes {
        all: Vec::with_capacity(commands.len()),
        bytes: 0,
        claim: MemoryClaim::default(),
    };
    let mut commands = commands.into_iter().peekable();
    while let Some(first) = commands.next() {
        // Rules may have changed since it was queued.
        let (state, client) = (&session.state, &session.client);
        let checked = admission::enforce(state, client, first.spec, &first.call(), Caller::Exec);
        if let Err(refused) = checked {
            let refused = Outcome::Done(Done::refused(refused, None));
            outcomes.push(first.spec.name, refused, &memory);
            continue;
        }
        let begun = clock::now();
        let mut batch = Batch::default();
        if !(session.presence.is_plain() && first.joins(&mut batch)) {
            let name = first.spec.name;
            outcomes.push(name, run_one(session, first).await, &memory);
            continue;
        }
        let mut together = vec![first];
        let mut joins = |next: &Queued| {
            admission::admit(state, client, next.spec, &next.call()).is_ok()
                && next.joins(&mut batch)
        };
        while let Some(next) = commands.next_if(&mut joins) {
            together.push(next);
        }
        let on_values = together.iter().filter_map(Queued::on_values).collect();
        let ran = pipeline::run_batch(&session.keyspace, on_values).await;
        for (spec, _, args) in together.iter().filter_map(Queued::on_values) {
            session.note_run(spec, args, args.len(), clock::now() - begun);
        }
        for (queued, outcome) in together.iter().zip(ran) {
            outcomes.push(queued.spec.name, outcome, &memory);
        }
    }
    outcomes
}

/// Runs a command that others may want to hear of.
async fn run_one<R: Input, W: Output>(session: &mut RedisSession<R, W>, queued: Queued) -> Outcome {
    let is_seen = session.presence.hub.monitors.is_active();
    let seen = is_seen.then(|| queued.arguments.seen(queued.spec));
    if let QueuedArguments::Held(args) = &queued.arguments {
        session.presence.track_reads(queued.spec, args);
    }
    let outcome = match session.presence.author(queued.spec.name) {
        Some(author) => {
            let performing = perform(session, queued);
            Box::pin(key_changes::on_behalf_of(author, performing)).await
        }
        None => perform(session, queued).await,
    };
    if let Some(args) = seen {
        session.show(&args);
    }
    outcome
}

async fn perform<R: Input, W: Output>(session: &mut RedisSession<R, W>, queued: Queued) -> Outcome {
    let spec = queued.spec;
    let args = match queued.arguments {
        QueuedArguments::Held(args) => args,
        QueuedArguments::Set(received) => return received.commit(&session.keyspace).await,
        QueuedArguments::MSet(received) => return received.commit(&session.keyspace).await,
    };
    let begun = clock::now();
    if let Verb::Values(verb) = spec.verb {
        let outcome = pipeline::run_one(&session.keyspace, spec, verb, &args).await;
        session.note_run(spec, &args, args.len(), clock::now() - begun);
        return outcome;
    }
    let is_refused = match spec.verb {
        Verb::Monitor => Some("ERR MONITOR isn't allowed for DENY BLOCKING client"),
        Verb::PubSub(PubSubVerb::Subscribe(Topic::ShardChannel)) => {
            Some("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client")
        }
        _ => None,
    };
    if let Some(text) = is_refused {
        return Outcome::Done(Done::refused(ErrorReply::text(text), None));
    }
    let answer = call::call_in_session(session, spec.verb, &args).await;
    if spec.verb.is_logged() {
        session.note_run(spec, &args, args.len(), clock::now() - begun);
    }
    Outcome::Done(Done::answered(answer.map(|(reply, _)| reply)))
}

impl Queued {
    /// Whether it can be run at the same time as those of a batch, which takes it then.
    fn joins(&self, batch: &mut Batch) -> bool {
        let on_values = self.on_values();
        on_values.is_some_and(|(spec, _, args)| batch.takes(spec, args))
    }

    /// What is run on which arguments, if it needs nothing but the store.
    fn on_values(&self) -> Option<(&Spec, ValueVerb, &[Bytes])> {
        match (&self.arguments, self.spec.verb) {
            (QueuedArguments::Held(args), Verb::Values(verb)) => Some((self.spec, verb, args)),
            _ => None,
        }
    }
}
