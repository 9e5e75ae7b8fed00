//! Records the clients' commands and replies, and checks them for linearizability.
//!
//! For each key, the checker keeps the set of states that explain all replies so far. A command may
//! take effect at any time before its reply. A command without a reply may take effect late or
//! never. A reply that no state explains is a violation.
//!
//! A value that was evicted, was reported lost or is being deleted is *faint*: reads may return it
//! or miss, until a newer change is acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use infinicache_host::simulation::elapsed;

/// Virtual milliseconds since the start.
pub(crate) type Millis = u64;

/// Returns the virtual milliseconds since the start of the simulation.
pub(crate) fn now() -> Millis {
    elapsed().map_or(0, |it| it.as_millis() as u64)
}

/// The bucket of the keys, if the proxies serve S3.
pub(crate) const BUCKET: &str = "bucket";

/// A second bucket, for values without an origin.
pub(crate) const PLAIN_BUCKET: &str = "values";

/// A bucket with `evict=never`, whose values are parked at once.
pub(crate) const KEPT_BUCKET: &str = "kept";

/// Returns the name of the key with this index.
pub(crate) fn name(key: u8) -> String {
    format!("k{key}")
}

/// Parses a key name, with or without its bucket, into its index.
pub(crate) fn key_of(name: &str) -> Option<u8> {
    let in_bucket = name
        .strip_prefix(BUCKET)
        .and_then(|it| it.strip_prefix('/'));
    let name = in_bucket.unwrap_or(name);
    name.strip_prefix('k')?.parse().ok()
}

/// The ID of an operation, which is one execution of a command.
pub(crate) type Operation = u64;

/// Allowed difference between clocks when checking an expiry.
pub(crate) const CLOCK_TOLERANCE: Millis = 2_000;

/// Maximum number of states tracked per key. Each command without a reply can double them.
const MAX_STATES: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Invocation {
    Get {
        key: u8,
    },
    Set {
        key: u8,
        value: u64,
        if_absent: bool,
        /// TTL in milliseconds, or 0 for no expiry.
        after: Millis,
    },
    /// Sets a value without expiry, if the key has the value `expected`.
    Replace {
        key: u8,
        value: u64,
        expected: u64,
    },
    Delete {
        key: u8,
    },
    /// Sets the TTL to `after` milliseconds, or removes the expiry if it is 0.
    Expire {
        key: u8,
        after: Millis,
    },
}

impl Invocation {
    pub(crate) fn key(self) -> u8 {
        match self {
            Self::Get { key }
            | Self::Set { key, .. }
            | Self::Replace { key, .. }
            | Self::Delete { key }
            | Self::Expire { key, .. } => key,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Completion {
    Value(u64),
    /// The key has a value, but the reply does not tell which.
    Present,
    /// The key has no value.
    Absent,
    /// A delete was acknowledged, but the reply does not tell whether the key had a value.
    Deleted,
    /// The change was acknowledged.
    Done,
    /// The command's condition did not hold.
    Refused,
    /// The command failed without changing anything.
    Failed,
    /// The command failed and may have taken effect, but cannot do so after a later change is
    /// acknowledged.
    Unsure,
    /// There was no reply.
    Unknown,
}

impl Completion {
    /// Returns whether a client may get this reply for a command whose result is `actual`.
    fn admits(self, actual: Self) -> bool {
        match self {
            Self::Present => matches!(actual, Self::Value(_)),
            Self::Deleted => matches!(actual, Self::Done | Self::Absent),
            _ => self == actual,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Value {
    id: u64,
    is_faint: bool,
    /// The unacknowledged delete that made the value faint.
    deleter: Option<Operation>,
    /// Earliest and latest possible expiry time.
    expires: (u64, u64),
    /// The unacknowledged operation that changed the expiry.
    expirer: Option<Operation>,
}

impl Value {
    /// Returns whether `at` is a possible expiry time.
    fn may_expire(&self, at: Millis) -> bool {
        let (from, to) = self.expires;
        at.saturating_add(CLOCK_TOLERANCE) >= from && at <= to.saturating_add(CLOCK_TOLERANCE)
    }

    /// Returns whether this value explains every reply that `other` does: it can disappear as early
    /// and remain as long.
    fn covers(&self, other: &Self) -> bool {
        let may_go = self.is_faint && self.deleter.is_none();
        let is_as_faint = (self.is_faint, self.deleter) == (other.is_faint, other.deleter);
        self.id == other.id
            && (may_go || is_as_faint)
            && self.expires.0 <= other.expires.0
            && self.expires.1 >= other.expires.1
            && (self.expirer.is_none() || self.expirer == other.expirer)
    }
}

/// One possible state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyState {
    value: Option<Value>,
    /// Operations that took effect and await their reply, with the reply that each must get.
    answers: BTreeMap<Operation, Completion>,
    /// Operations that took effect and will never get a reply.
    used: BTreeSet<Operation>,
}

impl KeyState {
    /// Returns whether this state explains every reply that `other` does.
    fn covers(&self, other: &Self) -> bool {
        let covers_value = match (&self.value, &other.value) {
            (Some(one), Some(other)) => one.covers(other),
            (one, other) => one == other,
        };
        covers_value && self.answers == other.answers && self.used.is_subset(&other.used)
    }
}

#[derive(Clone, Copy, Debug)]
struct PendingOperation {
    command: Invocation,
    /// ID of the proxy that received the command.
    run: u32,
    at: Millis,
    /// True if the outcome will never be known.
    is_open: bool,
    /// For an unknown outcome, the time at which the proxy stopped working on the command.
    unsure_since: Option<Millis>,
}

impl PendingOperation {
    /// Returns whether this operation, completing with `answer`, is a change that is ordered after
    /// any possible effect of `other`.
    fn closes(&self, answer: Completion, other: &Self) -> bool {
        let is_change = match self.command {
            Invocation::Set { .. } | Invocation::Replace { .. } => answer == Completion::Done,
            Invocation::Delete { .. } => true,
            _ => false,
        };
        is_change && other.unsure_since.is_some_and(|since| since < self.at)
    }
}

#[derive(Clone, Debug)]
struct Key {
    states: Vec<KeyState>,
    pending: BTreeMap<Operation, PendingOperation>,
}

impl Default for Key {
    fn default() -> Self {
        Self {
            states: vec![KeyState {
                value: None,
                answers: BTreeMap::new(),
                used: BTreeSet::new(),
            }],
            pending: BTreeMap::new(),
        }
    }
}

/// The only proxy that may serve requests.
#[derive(Clone, Copy, Debug)]
struct Leader {
    run: u32,
    epoch: u64,
    since: Millis,
}

/// Everything that the clients observed and the proxies reported.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    keys: BTreeMap<u8, Key>,
    /// The current leader.
    leader: Option<Leader>,
    /// Epochs of the proxies whose leadership is unconfirmed. Each becomes leader when it replies.
    candidates: BTreeMap<u32, u64>,
    /// Exit time of each proxy that has exited.
    ended: BTreeMap<u32, Millis>,
    /// For each value, the proxy that was sent the write and the completion time, if known.
    written: BTreeMap<u64, (u32, Option<Millis>)>,
    /// Start time of the last acknowledged change of each key.
    changed: BTreeMap<u8, Millis>,
    pub(crate) asked: Operation,
    pub(crate) violations: Vec<String>,
    /// Number of values that the proxies reported lost.
    pub(crate) losses: u64,
    pub(crate) undecided: u64,
    pub(crate) unsafe_view_changes: u64,
    pub(crate) acknowledged: u64,
    pub(crate) hits: u64,
    /// Number of successful S3 and page requests of each kind.
    pub(crate) served: BTreeMap<&'static str, u64>,
}

impl History {
    pub(crate) fn ask(&mut self, command: Invocation, run: u32, at: Millis) -> Operation {
        self.asked += 1;
        let key = self.keys.entry(command.key()).or_default();
        key.pending.insert(
            self.asked,
            PendingOperation {
                command,
                run,
                at,
                is_open: false,
                unsure_since: None,
            },
        );
        self.asked
    }

    /// Replaces the command of a pending operation, once its value is known.
    pub(crate) fn set_command(&mut self, operation: Operation, command: Invocation) {
        let key = self.keys.entry(command.key()).or_default();
        if let Some(asked) = key.pending.get_mut(&operation) {
            asked.command = command;
        }
    }

    pub(crate) fn answer(
        &mut self,
        operation: Operation,
        command: Invocation,
        answer: Completion,
        at: Millis,
    ) {
        match answer {
            Completion::Done | Completion::Deleted => self.acknowledged += 1,
            Completion::Value(_) => self.hits += 1,
            _ => {}
        }
        let key = self.keys.entry(command.key()).or_default();
        let asked = key.pending.get(&operation).copied();
        if let Some(asked) = asked {
            self.record_change(&asked, answer, at);
        }
        let key = self.keys.entry(command.key()).or_default();
        if key.is_unclear() {
            return;
        }
        if asked.is_some_and(|asked| self.is_served_by_stale_leader(&asked, answer)) {
            let leader = self.leader;
            let text = format!(
                "{command:?} (operation {operation}) was served by a stale leader, not by {leader:?}"
            );
            self.violations.push(text);
        }
        let key = self.keys.entry(command.key()).or_default();
        let before = format!(
            "{:?}",
            key.states.iter().map(|it| it.value).collect::<Vec<_>>()
        );
        if !key.answer(operation, answer, at, &self.ended) {
            self.violations.push(format!(
                "{command:?} (operation {operation}) is not linearizable: got {answer:?} in states {before}"
            ));
            // One violation is enough: start over.
            *key = Key::default();
        }
    }

    /// Returns the number of keys that exceeded the state limit and are no longer checked.
    pub(crate) fn unclear(&self) -> u64 {
        self.keys.values().filter(|key| key.is_unclear()).count() as u64
    }

    /// Records the completion time of a write and the start time of an acknowledged change.
    fn record_change(&mut self, asked: &PendingOperation, answer: Completion, at: Millis) {
        use Completion::{Absent, Deleted, Done, Unknown};
        let key = asked.command.key();
        if let Invocation::Set { value, .. } | Invocation::Replace { value, .. } = asked.command {
            let done = (answer != Unknown).then_some(at);
            self.written.insert(value, (asked.run, done));
        }
        let is_change = match asked.command {
            Invocation::Set { .. } | Invocation::Replace { .. } => answer == Done,
            Invocation::Delete { .. } => matches!(answer, Done | Absent | Deleted),
            _ => false,
        };
        if is_change {
            let changed = self.changed.entry(key).or_default();
            *changed = asked.at.max(*changed);
        }
    }

    /// Returns whether a new leader may recover `value` with the expiry `expires`. It must not have
    /// been replaced or deleted by an acknowledged change.
    pub(crate) fn may_be_found(&self, key: u8, value: u64, expires: Millis) -> bool {
        let written = self.written.get(&value);
        let done = written.and_then(|(run, done)| done.or(self.ended.get(run).copied()));
        if done.is_some_and(|done| self.changed.get(&key).is_some_and(|at| done < *at)) {
            return false;
        }
        let Some(key) = self.keys.get(&key) else {
            return true;
        };
        let values = key.states.iter().filter_map(|state| state.value);
        let mut values = values.filter(|it| it.id == value).peekable();
        key.may_change() || values.peek().is_none() || values.any(|it| it.may_expire(expires))
    }

    /// Returns whether a key must have a value, regardless of the pending commands.
    pub(crate) fn must_have(&self, key: u8) -> bool {
        let lasts = |it: Value| !it.is_faint && it.expires.0 == u64::MAX;
        self.keys.get(&key).is_some_and(|key| {
            !key.may_change() && key.states.iter().all(|it| it.value.is_some_and(lasts))
        })
    }

    /// Records that a proxy finished recovery. It becomes the leader, unless it has no members yet
    /// or a newer leader took over while it was paused.
    pub(crate) fn opened(&mut self, run: u32, epoch: u64, has_members: bool, since: Millis) {
        if has_members && self.leader().is_none_or(|it| it.epoch < epoch) {
            self.leader = Some(Leader { run, epoch, since });
        } else {
            self.candidates.insert(run, epoch);
        }
    }

    /// Returns the leader, unless it has exited. In that case any proxy may take over.
    fn leader(&self) -> Option<Leader> {
        self.leader.filter(|it| !self.ended.contains_key(&it.run))
    }

    /// Returns whether `run` is the leader.
    pub(crate) fn is_led_by(&self, run: u32) -> bool {
        self.leader.is_some_and(|it| it.run == run)
    }

    /// Returns whether `run` has finished recovery.
    pub(crate) fn is_open(&self, run: u32) -> bool {
        self.is_led_by(run) || self.candidates.contains_key(&run)
    }

    /// Returns whether there has ever been a leader.
    pub(crate) fn was_led(&self) -> bool {
        self.leader.is_some()
    }

    /// Returns whether a proxy served a command that was sent after another proxy took over.
    fn is_served_by_stale_leader(&mut self, asked: &PendingOperation, answer: Completion) -> bool {
        use Completion::{Failed, Unknown, Unsure};
        if matches!(answer, Failed | Unsure | Unknown) {
            return false;
        }
        if let Some(epoch) = self.candidates.remove(&asked.run) {
            let (run, since) = (asked.run, asked.at);
            self.leader = Some(Leader { run, epoch, since });
        }
        let leader = self.leader();
        let is_known = asked.run != u32::MAX;
        leader.is_some_and(|it| is_known && it.run != asked.run && it.since < asked.at)
    }

    /// Records that a proxy has exited.
    pub(crate) fn end(&mut self, run: u32, at: Millis) {
        self.ended.entry(run).or_insert(at);
        for key in self.keys.values_mut() {
            let open = key.pending.values_mut().filter(|it| it.is_open);
            for asked in open.filter(|it| it.run == run) {
                asked.unsure_since.get_or_insert(at);
            }
        }
    }

    /// Allows a key's value to disappear without a delete. If `id` is given, only that value may.
    pub(crate) fn may_vanish(&mut self, key: u8, id: Option<u64>, at: Millis) {
        let key = self.keys.entry(key).or_default();
        key.take_effect(at);
        for state in &mut key.states {
            if let Some(value) = &mut state.value
                && id.is_none_or(|id| id == value.id)
            {
                value.is_faint = true;
                value.deleter = None;
            }
        }
    }

    /// Allows all values to expire up to `skew` late, because no node remembers the pool's clock.
    pub(crate) fn all_may_outlive(&mut self, skew: Millis) {
        let states = self.keys.values_mut().flat_map(|it| &mut it.states);
        for value in states.filter_map(|it| it.value.as_mut()) {
            value.expires.1 = value.expires.1.saturating_add(skew);
        }
    }

    /// Allows all values to disappear without a delete.
    pub(crate) fn all_may_vanish(&mut self, at: Millis) {
        let keys: Vec<u8> = self.keys.keys().copied().collect();
        for key in keys {
            self.may_vanish(key, None, at);
        }
    }
}

impl Key {
    fn answer(
        &mut self,
        operation: Operation,
        answer: Completion,
        at: Millis,
        ended: &BTreeMap<u32, Millis>,
    ) -> bool {
        let Some(asked) = self.pending.get_mut(&operation) else {
            return true;
        };
        if matches!(answer, Completion::Unknown | Completion::Unsure) {
            if let Invocation::Get { .. } = asked.command {
                self.pending.remove(&operation);
                self.states.iter_mut().for_each(|it| {
                    it.answers.remove(&operation);
                });
            } else {
                asked.is_open = true;
                asked.unsure_since = match answer {
                    Completion::Unsure => Some(at),
                    _ => ended.get(&asked.run).copied(),
                };
                for state in &mut self.states {
                    if state.answers.remove(&operation).is_some() {
                        state.used.insert(operation);
                    }
                    if let Some(value) = &mut state.value {
                        value.deleter.take_if(|it| *it == operation);
                        value.expirer.take_if(|it| *it == operation);
                    }
                }
            }
            self.prune();
            return true;
        }
        if answer == Completion::Failed {
            self.pending.remove(&operation);
            self.states
                .retain(|it| !it.answers.contains_key(&operation));
            return !self.states.is_empty();
        }
        let asked = *asked;
        self.take_effect(at);
        if self.is_unclear() {
            return true;
        }
        self.pending.remove(&operation);
        self.states.retain_mut(|state| {
            let actual = state.answers.remove(&operation);
            actual.is_some_and(|it| answer.admits(it))
        });
        for state in &mut self.states {
            state.acknowledge(operation, &asked, at);
        }
        self.close(asked, answer);
        self.prune();
        !self.states.is_empty()
    }

    /// Returns whether the key exceeded the state limit and is no longer checked.
    fn is_unclear(&self) -> bool {
        self.states.len() > MAX_STATES
    }

    /// Returns whether a pending command may remove the value or change its expiry.
    fn may_change(&self) -> bool {
        let mut pending = self.pending.values();
        let is_harmless = |it: &PendingOperation| match it.command {
            Invocation::Get { .. } | Invocation::Replace { .. } => true,
            Invocation::Set { after, .. } => after == 0,
            _ => false,
        };
        self.is_unclear() || !pending.all(is_harmless)
    }

    /// Adds the states reached by applying the pending commands in every possible order.
    fn take_effect(&mut self, now: Millis) {
        let mut index = 0;
        while index < self.states.len() && !self.is_unclear() {
            let state = self.states[index].clone();
            index += 1;
            for (&operation, asked) in &self.pending {
                let has_taken_effect =
                    state.answers.contains_key(&operation) || state.used.contains(&operation);
                if has_taken_effect || self.is_over(asked, &state) {
                    continue;
                }
                for next in state.after(operation, asked, now) {
                    if !self.states.iter().any(|known| known.covers(&next)) {
                        self.states.push(next);
                    }
                }
            }
        }
    }

    /// Returns whether `asked` can no longer take effect in `state`, because a change that started
    /// after it ended has been applied.
    fn is_over(&self, asked: &PendingOperation, state: &KeyState) -> bool {
        let mut answers = state.answers.iter();
        answers.any(|(operation, answer)| {
            let by = self.pending.get(operation);
            by.is_some_and(|by| by.closes(*answer, asked))
        })
    }

    /// Drops the unsure commands that ended before the acknowledged change `by` started.
    fn close(&mut self, by: PendingOperation, answer: Completion) {
        let before = self.pending.len();
        self.pending.retain(|_, asked| !by.closes(answer, asked));
        if self.pending.len() < before {
            for state in &mut self.states {
                state.used.retain(|it| self.pending.contains_key(it));
            }
        }
    }

    fn prune(&mut self) {
        let mut kept: Vec<KeyState> = Vec::new();
        for state in std::mem::take(&mut self.states) {
            if !kept.iter().any(|it| it.covers(&state)) {
                kept.retain(|it| !state.covers(it));
                kept.push(state);
            }
        }
        self.states = kept;
    }
}

impl KeyState {
    /// Returns the states that an operation can lead to.
    fn after(&self, operation: Operation, asked: &PendingOperation, now: Millis) -> Vec<Self> {
        let may_be_present = self
            .value
            .is_some_and(|value| asked.at <= value.expires.1.saturating_add(CLOCK_TOLERANCE));
        let may_be_absent = self.value.is_none_or(|value| {
            value.is_faint || now.saturating_add(CLOCK_TOLERANCE) >= value.expires.0
        });
        let with = |value: Option<Value>, answer: Completion| {
            let mut next = self.clone();
            next.value = value;
            if asked.is_open {
                next.used.insert(operation);
            } else {
                next.answers.insert(operation, answer);
            }
            next
        };
        let acknowledged_later = (!asked.is_open).then_some(operation);
        let mut next = Vec::new();
        match asked.command {
            Invocation::Get { .. } => {
                if let Some(value) = self.value.filter(|_| may_be_present) {
                    next.push(with(self.value, Completion::Value(value.id)));
                }
                if may_be_absent {
                    next.push(with(self.value, Completion::Absent));
                }
            }
            Invocation::Set {
                value,
                if_absent,
                after,
                ..
            } => {
                if !if_absent || may_be_absent {
                    let value = Value {
                        id: value,
                        is_faint: false,
                        deleter: None,
                        expires: (expiry(asked.at, after), u64::MAX),
                        expirer: acknowledged_later.filter(|_| after > 0),
                    };
                    next.push(with(Some(value), Completion::Done));
                }
                if if_absent && may_be_present {
                    next.push(with(self.value, Completion::Refused));
                }
            }
            Invocation::Replace {
                value, expected, ..
            } => {
                let is_expected = self.value.is_some_and(|it| it.id == expected);
                if is_expected && may_be_present {
                    let value = Value {
                        id: value,
                        is_faint: false,
                        deleter: None,
                        expires: (u64::MAX, u64::MAX),
                        expirer: None,
                    };
                    next.push(with(Some(value), Completion::Done));
                }
                if !is_expected || may_be_absent {
                    next.push(with(self.value, Completion::Refused));
                }
            }
            Invocation::Delete { .. } => {
                let faint = self.value.map(|value| Value {
                    is_faint: true,
                    deleter: acknowledged_later,
                    ..value
                });
                if may_be_present {
                    next.push(with(faint, Completion::Done));
                }
                if may_be_absent {
                    next.push(with(faint, Completion::Absent));
                }
            }
            Invocation::Expire { after, .. } => {
                if let Some(value) = self.value.filter(|_| may_be_present) {
                    let (from, _) = value.expires;
                    let value = Value {
                        // The TTL starts when the proxy processes the command.
                        expires: (from.min(expiry(asked.at, after)), u64::MAX),
                        expirer: acknowledged_later,
                        ..value
                    };
                    next.push(with(Some(value), Completion::Done));
                }
                if may_be_absent {
                    next.push(with(self.value, Completion::Absent));
                }
            }
        }
        next
    }

    /// Makes the effects of an acknowledged operation final.
    fn acknowledge(&mut self, operation: Operation, asked: &PendingOperation, at: Millis) {
        self.value.take_if(|it| it.deleter == Some(operation));
        if let Invocation::Expire { after, .. } | Invocation::Set { after, .. } = asked.command
            && let Some(value) = &mut self.value
            && value.expirer.take_if(|it| *it == operation).is_some()
        {
            value.expires = (expiry(asked.at, after), expiry(at, after));
        }
    }
}

/// Returns the expiry time for a TTL of `after` that starts at `from`. A TTL of 0 never expires.
fn expiry(from: Millis, after: Millis) -> Millis {
    if after == 0 { u64::MAX } else { from + after }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GET: Invocation = Invocation::Get { key: 0 };
    const DELETE: Invocation = Invocation::Delete { key: 0 };

    fn set(value: u64) -> Invocation {
        Invocation::Set {
            key: 0,
            value,
            if_absent: false,
            after: 0,
        }
    }

    /// Returns whether a sequential history of commands and replies is valid.
    fn is_sound(steps: &[(Invocation, Completion)]) -> bool {
        let mut history = History::default();
        for (at, &(command, answer)) in (0..).zip(steps) {
            let operation = history.ask(command, 1, at);
            history.answer(operation, command, answer, at);
        }
        history.violations.is_empty()
    }

    #[test]
    fn read_returns_the_last_value() {
        use Completion::{Absent, Done, Value};
        assert!(is_sound(&[(GET, Absent), (set(1), Done), (GET, Value(1))]));
        assert!(!is_sound(&[(set(1), Done), (GET, Absent)]));
        assert!(!is_sound(&[
            (set(1), Done),
            (set(2), Done),
            (GET, Value(1))
        ]));
        assert!(!is_sound(&[
            (set(1), Done),
            (DELETE, Done),
            (GET, Value(1))
        ]));
    }

    #[test]
    fn replace_succeeds_exactly_if_the_value_is_the_expected_one() {
        use Completion::{Done, Refused, Value};
        let replace = |value, expected| Invocation::Replace {
            key: 0,
            value,
            expected,
        };
        let won = [(set(1), Done), (replace(2, 1), Done)];
        assert!(is_sound(&[
            won[0],
            won[1],
            (replace(3, 1), Refused),
            (GET, Value(2))
        ]));
        assert!(!is_sound(&[won[0], won[1], (replace(3, 1), Done)]));
        assert!(!is_sound(&[won[0], (replace(2, 1), Refused)]));
        assert!(!is_sound(&[(replace(2, 1), Done)]));
    }

    #[test]
    fn partial_replies_are_checked() {
        use Completion::{Deleted, Done, Present};
        assert!(is_sound(&[
            (DELETE, Deleted),
            (set(1), Done),
            (GET, Present)
        ]));
        assert!(!is_sound(&[
            (set(1), Done),
            (DELETE, Deleted),
            (GET, Present)
        ]));
    }

    #[test]
    fn unanswered_command_applies_at_most_once() {
        use Completion::{Absent, Done, Unknown, Value};
        assert!(is_sound(&[
            (set(1), Unknown),
            (GET, Absent),
            (GET, Value(1))
        ]));
        assert!(is_sound(&[
            (set(1), Done),
            (DELETE, Unknown),
            (GET, Value(1))
        ]));
        assert!(!is_sound(&[
            (set(1), Unknown),
            (GET, Value(1)),
            (set(2), Done),
            (GET, Value(1))
        ]));
    }

    #[test]
    fn write_to_a_dead_proxy_cannot_follow_a_later_change() {
        for (ends, is_sound) in [(true, false), (false, true)] {
            let mut history = History::default();
            let lost = history.ask(set(1), 1, 0);
            history.answer(lost, set(1), Completion::Unknown, 1);
            if ends {
                history.end(1, 2);
            }
            for (command, answer) in [(set(2), Completion::Done), (GET, Completion::Value(1))] {
                let operation = history.ask(command, 2, 3);
                history.answer(operation, command, answer, 4);
            }
            assert_eq!(history.violations.is_empty(), is_sound);
        }
    }

    #[test]
    fn concurrent_commands_apply_in_any_order() {
        for seen in [1, 2] {
            let mut history = History::default();
            let first = history.ask(set(1), 1, 0);
            history.answer(first, set(1), Completion::Done, 1);
            let read = history.ask(GET, 1, 2);
            let second = history.ask(set(2), 1, 3);
            history.answer(second, set(2), Completion::Done, 4);
            history.answer(read, GET, Completion::Value(seen), 5);
            assert!(history.violations.is_empty());
        }
    }
}
