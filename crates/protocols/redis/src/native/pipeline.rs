//! Runs the lookups, opens or commits of a smart client's batch concurrently.
//!
//! Their requests to each node then leave together, and none waits for the origin of another.

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_connection::{Input, Output};
use infinicache_host::{boxed, clock};
use infinicache_resp::Command;

use super::command;
use crate::{
    dispatch::admission,
    session::{RedisSession, presence::ReplyMode},
    table::{
        self,
        spec::{Spec, arity_allows},
    },
};

/// The most commands that run together, which is the size of the library's batches.
const MAX_COMMANDS: usize = 256;

/// Takes the received commands that can run together with `first`, which has been admitted.
pub(crate) fn take_following<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: &'static Spec,
    first: &Command,
) -> Vec<Vec<Bytes>> {
    let mut following = Vec::new();
    let may_batch = matches!(spec.name, "ic.locate" | "ic.open" | "ic.commit")
        && first.large.is_none()
        && session.presence.replies == ReplyMode::On
        && !session.presence.hub.monitors.is_active();
    while may_batch
        && following.len() + 1 < MAX_COMMANDS
        && let Some(command) = session.connection.ready()
    {
        let other = command.args.first().and_then(|name| table::find(name));
        let is_alike = other.is_some_and(|other| other.name == spec.name)
            && command.large.is_none()
            && arity_allows(spec.arity, command.count)
            && admission::admit(&session.state, &session.client, spec, &command.args).is_ok();
        if !is_alike {
            session.connection.put_back(command);
            break;
        }
        following.push(command.args);
    }
    following
}

/// Runs `commands` concurrently, and queues their replies in order.
#[boxed]
pub(crate) async fn run<R: Input, W: Output>(
    session: &mut RedisSession<R, W>,
    spec: &'static Spec,
    commands: Vec<Vec<Bytes>>,
) {
    let accounts = session.state.accounts();
    let account = &session.client.account;
    let keyspace = &session.keyspace;
    let mut running = Vec::with_capacity(commands.len());
    for args in &commands {
        running.push(async move {
            let mut owned = keyspace.new_resources();
            let result =
                command::run(accounts, account, &mut keyspace.clone(), &mut owned, args).await;
            (result, owned)
        });
    }
    let results = join_all(running).await;
    let begun = session.begun;
    for (args, (result, owned)) in commands.iter().zip(results) {
        session.owned.absorb(owned);
        session.reset_result();
        session.begun = begun;
        if spec.verb.is_logged() {
            session.record_slow_log_with(spec, args, args.len(), clock::now() - begun);
        }
        session.answer(result.map(|(frame, _)| frame.into()));
        session.record_command(spec.name);
    }
}
