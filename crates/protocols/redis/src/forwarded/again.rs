//! Decides whether to replay a command that a previous leader was sent but did not reply to.
//!
//! A write is replayed only if it has not run, which is certain if none of its keys has changed
//! since it was sent. The front supplies the last commit before that time, and the keyspace
//! supplies each key's history. The command itself may have made any later change, so in that case
//! the proxy replies that the outcome is unknown.
//!
//! A command is also not replayed if it could observe the effect of a [later one](super::ahead).

use std::borrow::Cow;

use bytes::Bytes;
use infinicache_cache::{Database, KeyHistory, Keyspace};
use infinicache_host::{fail_point, hash::HashSet};
use infinicache_resp::Command;
use infinicache_wire::Version;

use super::{
    super::{error_reply::ErrorReply, session::RedisSession, table},
    ahead::{ChangesAhead, KeyEffect},
};
use crate::{
    commands::{keys::rename, strings::set},
    dispatch::{
        admission::admit,
        outcome::{Done, Outcome},
    },
    table::{
        key_flags,
        spec::{PubSubVerb, Spec, TransactionVerb, ValueVerb, Verb, arity_allows},
    },
    value::read,
};

/// The reply to a command that may or may not have run. Must equal the front's `IN_DOUBT` text.
pub(super) const IN_DOUBT: ErrorReply = ErrorReply::text(
    "INDOUBT the leader was lost before it replied; the command may or may not have run",
);

/// The decision about a replayed command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Repeat {
    /// The command has not run, or is safe to run twice.
    Run,
    /// The command is a `SET` whose value is already stored.
    Done,
    /// The outcome is unknown.
    InDoubt,
}

/// The effect of a command that makes it unsafe to run twice.
enum Effect {
    Nothing,
    /// The command changes these keys.
    Keys(Vec<ChangedKey>),
    /// The command may have any visible effect.
    Anything,
}

/// A key that a command changes.
struct ChangedKey {
    place: (Database, Bytes),
    effect: KeyEffect,
}

/// Returns whether `history` proves that a command with `effect` on the key has not run.
fn was_not_run(effect: KeyEffect, history: KeyHistory) -> bool {
    match history {
        KeyHistory::Unchanged => true,
        KeyHistory::ExpiryChanged => !effect.changes_expiry,
        KeyHistory::Absent => !effect.changes_expiry && !effect.is_removed,
        KeyHistory::Changed | KeyHistory::ValueAndExpiryChanged => false,
    }
}

/// Records the changes of a command that the front is about to replay.
pub(super) fn announce(ahead: &mut ChangesAhead, position: u64, words: &[Bytes]) {
    let Some(name) = words.first() else {
        return ahead.announce_any(position);
    };
    let may_change_keys = |spec: &&Spec| {
        arity_allows(spec.arity, words.len()) && !matches!(spec.verb, Verb::PubSub(_))
    };
    let Some(spec) = table::find(name).filter(may_change_keys) else {
        return;
    };
    match effect_of_one(Database::default(), spec, words, false) {
        Effect::Nothing => {}
        Effect::Keys(keys) => keys
            .iter()
            .for_each(|key| ahead.announce(position, &key.place.1, key.effect)),
        Effect::Anything => ahead.announce_any(position),
    }
}

/// Decides whether to replay a command that was sent to a previous leader after commit `since`.
pub(super) async fn decide<R, W>(
    session: &mut RedisSession<R, W>,
    spec: &Spec,
    command: &Command,
    since: Version,
) -> Repeat {
    let keys = match effect(session, spec, command) {
        _ if fail_point("at_most_once") => return Repeat::Run,
        Effect::Nothing => Vec::new(),
        Effect::Keys(keys) => keys,
        Effect::Anything => return Repeat::InDoubt,
    };
    for changed in &keys {
        let front = session.front.as_ref();
        if front.is_some_and(|front| front.settled.contains(&changed.place)) {
            continue;
        }
        let (database, key) = &changed.place;
        let keyspace = session.keyspace.select(*database);
        let history = keyspace.history(key, since).await;
        if !was_not_run(changed.effect, history) {
            // `compare` reads and writes the key without going through admission.
            if admit(&session.state, &session.client, spec, &command.args).is_err() {
                return Repeat::InDoubt;
            }
            return Box::pin(compare(&keyspace, spec, command, since)).await;
        }
    }
    if sees_ahead(session, spec, command, &keys, since).await {
        return Repeat::InDoubt;
    }
    if let Some(front) = &mut session.front {
        front
            .settled
            .extend(keys.into_iter().map(|changed| changed.place));
    }
    Repeat::Run
}

/// Returns whether a command that writes `changed` could observe the effect of a later command.
async fn sees_ahead<R, W>(
    session: &mut RedisSession<R, W>,
    spec: &Spec,
    command: &Command,
    changed: &[ChangedKey],
    since: Version,
) -> bool {
    let Some(keys) = read_keys(session, spec, command) else {
        return session.front.as_ref().is_some_and(|it| it.ahead.has_any());
    };
    let here = session.keyspace.database();
    let changed: HashSet<&Bytes> = changed.iter().map(|it| &it.place.1).collect();
    for key in keys {
        let front = session.front.as_ref();
        let front = front.filter(|front| !front.settled.contains(&(here, key.clone())));
        let Some(mut effect) = front.and_then(|front| front.ahead.of(&key)) else {
            continue;
        };
        // For `INCR k; EXPIRE k 60`, a missing key proves that neither command has run.
        effect.changes_expiry &= !changed.contains(&key);
        if !was_not_run(effect, session.keyspace.history(&key, since).await) {
            return true;
        }
    }
    false
}

/// Returns the keys that a command depends on, or `None` if it depends on all keys.
fn read_keys<R, W>(
    session: &RedisSession<R, W>,
    spec: &Spec,
    command: &Command,
) -> Option<Vec<Bytes>> {
    use ValueVerb::{AllKeys, DbSize, RandomKey, Scan};
    let of = |spec: &Spec, args: &[Bytes]| {
        let keys: Vec<Bytes> = spec.keys.among(args).cloned().collect();
        let reads_all = matches!(spec.verb, Verb::Values(AllKeys | DbSize | RandomKey | Scan));
        (!reads_all).then_some(keys)
    };
    match spec.verb {
        Verb::Transaction(TransactionVerb::Exec) => {
            let calls = session.transaction.calls();
            let keys: Option<Vec<_>> = calls.map(|(spec, args)| of(spec, &args)).collect();
            keys.map(|keys| keys.concat())
        }
        Verb::Values(_) | Verb::Eval(_)
            if !session.transaction.is_begun() && arity_allows(spec.arity, command.count) =>
        {
            of(spec, &command.args)
        }
        _ => Some(Vec::new()),
    }
}

/// Returns the effect that others could observe if the command ran twice.
fn effect<R, W>(session: &RedisSession<R, W>, spec: &Spec, command: &Command) -> Effect {
    let here = session.keyspace.database();
    let is_exec = spec.verb == Verb::Transaction(TransactionVerb::Exec);
    if is_exec && session.transaction.is_refused() {
        // The previous leader may have accepted the queued command that this one rejected.
        return Effect::Anything;
    }
    if is_exec {
        return effect_of_all(here, session.transaction.calls());
    }
    let is_queued = session.transaction.is_begun() && !spec.bypasses_queue();
    if is_queued || !arity_allows(spec.arity, command.count) {
        return Effect::Nothing;
    }
    effect_of_one(here, spec, &command.args, command.large.is_some())
}

fn effect_of_all<'a>(
    here: Database,
    calls: impl Iterator<Item = (&'a Spec, Cow<'a, [Bytes]>)>,
) -> Effect {
    let mut all = Vec::new();
    for (spec, args) in calls {
        if spec.verb == Verb::Select {
            return Effect::Anything;
        }
        match effect_of_one(here, spec, &args, false) {
            Effect::Nothing => {}
            Effect::Keys(keys) => all.extend(keys),
            Effect::Anything => return Effect::Anything,
        }
    }
    Effect::Keys(all)
}

fn effect_of_one(here: Database, spec: &Spec, args: &[Bytes], is_partial: bool) -> Effect {
    let verb = match spec.verb {
        Verb::Eval(form) if !form.is_read_only => return Effect::Anything,
        Verb::PubSub(PubSubVerb::Publish | PubSubVerb::ShardPublish) => return Effect::Anything,
        Verb::Smart(_) => return Effect::Anything,
        Verb::Values(verb) if spec.writes() => verb,
        _ => return Effect::Nothing,
    };
    let has_all_keys = args.len() > 1 && (!is_partial || matches!(verb, ValueVerb::Set(_)));
    if !has_all_keys || matches!(verb, ValueVerb::Flush(_)) {
        return Effect::Anything;
    }
    let [first, others] = key_flags::of(spec.key_use, args);
    let uses = std::iter::once(first).chain(std::iter::repeat(others));
    let keys = spec.keys.among(args).zip(uses);
    let changed = keys.filter(|(_, using)| !using.starts_with("RO"));
    let is_dated = matches!(
        verb,
        ValueVerb::Expire(..) | ValueVerb::Persist | ValueVerb::GetEx
    );
    let changed = changed.map(|(key, using)| ChangedKey {
        place: (here, key.clone()),
        effect: KeyEffect {
            is_removed: using.ends_with("delete") || verb == ValueVerb::Move,
            changes_expiry: is_dated,
        },
    });
    let mut keys: Vec<ChangedKey> = changed.collect();
    if matches!(verb, ValueVerb::Copy | ValueVerb::Move) {
        let elsewhere = rename::destination(here, args).into_iter();
        keys.extend(elsewhere.map(|place| ChangedKey {
            place,
            effect: KeyEffect::default(),
        }));
    }
    Effect::Keys(keys)
}

/// Decides about a command whose key has changed after commit `since`.
///
/// If the command is a `SET` whose value is already stored, setting it again changes only the
/// expiry. The comparison and the write happen under one lock, or the write could undo another
/// client's write in between.
async fn compare(keyspace: &Keyspace, spec: &Spec, command: &Command, since: Version) -> Repeat {
    let Verb::Values(ValueVerb::Set(form)) = spec.verb else {
        return Repeat::InDoubt;
    };
    let keyspace = &keyspace.hold(&command.args[1..2]).await;
    if keyspace.history(&command.args[1], since).await == KeyHistory::ValueAndExpiryChanged {
        // Setting the value again would undo an expiry change acknowledged to another client.
        return Repeat::InDoubt;
    }
    let Ok(Some(found)) = keyspace.find(&command.args[1]).await else {
        return Repeat::InDoubt;
    };
    if let Some(reference) = &command.reference {
        let is_same_write = command.count == 3 && keyspace.matches_reference(&found, reference);
        // The previous leader may not have deleted the value that this write replaced.
        return if is_same_write && keyspace.until_cleared(&command.args[1]).await.is_ok() {
            Repeat::Done
        } else {
            Repeat::InDoubt
        };
    }
    let set = match set::parse(spec.name, form, &command.args, keyspace.now()) {
        Ok(set) if command.large.is_none() => set,
        _ => return Repeat::InDoubt,
    };
    let Some(value) = set.blind_value() else {
        return Repeat::InDoubt;
    };
    let is_there = found.size() == value.len() as u64
        && matches!(read::all(keyspace, found).await, Ok(Some(there)) if there == value);
    if is_there
        && matches!(
            set.run(keyspace).await,
            Outcome::Done(Done { answer: Ok(_), .. })
        )
    {
        Repeat::Done
    } else {
        Repeat::InDoubt
    }
}
