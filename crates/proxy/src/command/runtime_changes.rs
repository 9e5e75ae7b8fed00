//! Carries the effects of `CONFIG SET`, `ACL SETUSER` and `ACL DELUSER` to the next leader.
//!
//! They become part of the description of every session behind a front or a follower, and the first
//! session that is restored applies them. A session that cannot have them is closed. So no client stays
//! connected to a cache that has forgotten them, and nothing has to be stored while the cache sleeps.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use bytes::{Bytes, BytesMut};
use infinicache_resp::request;
use infinicache_wire::front::FrontCommand;
use sha2::{Digest, Sha256};

use super::{
    access::users::Users, config, error_reply::ErrorReply, session::ServerContext, store::Store,
};

/// The parameters and users that commands have changed.
#[derive(Debug, Default)]
pub(super) struct RuntimeChanges(Mutex<Changes>);

#[derive(Debug, Default)]
struct Changes {
    /// When each parameter was set, and to what.
    settings: BTreeMap<&'static str, (u64, String)>,
    /// When each user was changed.
    users: BTreeMap<Bytes, u64>,
    /// The time of the latest change.
    latest: u64,
    /// The commands as of a number of announced changes.
    encoded: Option<(u64, RestoreCommands)>,
}

/// Encoded commands that repeat the changes at another proxy.
#[derive(Clone, Debug)]
pub(super) struct RestoreCommands {
    pub(super) settings: Bytes,
    /// Includes password hashes.
    pub(super) users: Bytes,
}

impl Changes {
    /// Returns a time for a change that is later than all before.
    fn next_time(&mut self, now_ms: u64) -> u64 {
        self.latest = now_ms.max(self.latest.saturating_add(1));
        self.latest
    }

    fn set<S>(
        &mut self,
        state: &ServerContext<S>,
        pairs: &[Bytes],
        at: u64,
    ) -> Result<(), ErrorReply> {
        let changed = config::set(state, pairs)?.into_iter();
        self.settings
            .extend(changed.map(|(name, value)| (name, (at, value))));
        self.latest = self.latest.max(at);
        state.hub.announce_change();
        Ok(())
    }
}

/// Runs `CONFIG SET` with these names and values.
pub(super) fn change_settings<S: Store>(
    state: &ServerContext<S>,
    pairs: &[Bytes],
) -> Result<(), ErrorReply> {
    let mut changes = lock(state);
    let at = changes.next_time(state.store.now());
    changes.set(state, pairs, at)
}

/// Records that a command has changed or deleted these users.
pub(super) fn record_users<S: Store>(state: &ServerContext<S>, names: &[Bytes]) {
    let mut changes = lock(state);
    let at = changes.next_time(state.store.now());
    let stamped = names.iter().map(|name| (Bytes::copy_from_slice(name), at));
    changes.users.extend(stamped);
    state.hub.announce_change();
}

/// Applies a parameter that was set `at` an earlier leader, if the caller `may`. Returns whether this
/// proxy now has that value or a later one.
pub(super) fn restore_setting<S>(
    state: &ServerContext<S>,
    at: u64,
    pair: &[Bytes],
    may: bool,
) -> bool {
    let mut changes = lock(state);
    let known = str::from_utf8(&pair[0])
        .ok()
        .and_then(|name| changes.settings.get(name));
    known.is_some_and(|(known, _)| *known >= at) || may && changes.set(state, pair, at).is_ok()
}

/// Applies a user that was changed `at` an earlier leader. Returns whether this proxy now has that user or
/// a later one.
///
/// Refuses if the ACL or password file has changed since: reloading it would have replaced the user.
pub(super) fn restore_user<S: Store>(
    state: &ServerContext<S>,
    at: u64,
    base: &[u8],
    name: &Bytes,
    rules: &[u8],
) -> bool {
    let (mut changes, accounts) = (lock(state), state.accounts());
    if changes.users.get(name).is_some_and(|known| *known >= at) {
        return true;
    }
    if digest(&accounts.configured()) != base {
        return false;
    }
    if rules.is_empty() {
        accounts.remove(std::slice::from_ref(name));
    } else {
        let rules = rules
            .split(|byte| *byte == b' ')
            .map(Bytes::copy_from_slice);
        let rules: Vec<Bytes> = ["reset".into()].into_iter().chain(rules).collect();
        if accounts.change(name, &rules).is_err() {
            return false;
        }
    }
    changes.users.insert(Bytes::copy_from_slice(name), at);
    changes.latest = changes.latest.max(at);
    state.hub.announce_change();
    true
}

/// Returns the commands that repeat all changes.
pub(super) fn commands<S: Store>(state: &ServerContext<S>) -> RestoreCommands {
    let (mut changes, announced) = (lock(state), state.hub.changes());
    if let Some((_, commands)) = changes.encoded.as_ref().filter(|(at, _)| *at == announced) {
        return commands.clone();
    }
    let settings = changes
        .settings
        .iter()
        .map(|(name, (at, value))| FrontCommand::Setting {
            at: *at,
            name: Bytes::from_static(name.as_bytes()),
            value: value.clone().into(),
        });
    let commands = RestoreCommands {
        settings: encode(settings),
        users: encode(changed_users(state, &changes.users)),
    };
    changes.encoded = Some((announced, commands.clone()));
    commands
}

/// Returns the users among `changed` that differ from the configured ones.
fn changed_users<S: Store>(
    state: &ServerContext<S>,
    changed: &BTreeMap<Bytes, u64>,
) -> Vec<FrontCommand> {
    if changed.is_empty() {
        return Vec::new();
    }
    let configured = state.accounts().configured();
    let base = digest(&configured);
    let configured = BTreeMap::from_iter(configured);
    let command = |(name, at): (&Bytes, &u64)| {
        let user = state.accounts().user(name);
        (user.as_deref() != configured.get(name)).then(|| FrontCommand::Account {
            at: *at,
            base: base.clone(),
            name: name.clone(),
            rules: user.map(|user| user.describe()).unwrap_or_default().into(),
        })
    };
    changed.iter().filter_map(command).collect()
}

fn digest(users: &Users) -> Bytes {
    let lines: Vec<_> = users.lines().collect();
    Sha256::digest(lines.join(&b'\n')).to_vec().into()
}

fn encode(commands: impl IntoIterator<Item = FrontCommand>) -> Bytes {
    let mut encoded = BytesMut::new();
    for command in commands {
        request::encode(&mut encoded, &command.encode());
    }
    encoded.freeze()
}

fn lock<S>(state: &ServerContext<S>) -> MutexGuard<'_, Changes> {
    state
        .runtime_changes
        .0
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}
