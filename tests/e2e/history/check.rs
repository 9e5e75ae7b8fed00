//! Checks a history, one key at a time.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    time::Duration,
};

use super::{Event, Only, Operation, Outcome, Time};
use crate::values::Value;

/// The tolerance for clock skew between processes and for late expiry.
const SKEW: Duration = Duration::from_millis(100);

/// A time that is never reached.
const NEVER: Time = Duration::MAX;

/// A violation of the consistency guarantees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// A read returned bytes that are not a valid value; `how` describes them.
    Wrong { key: String, how: String },
    /// A read returned a value that was never written, was rejected, or was written later.
    NeverWritten { key: String, value: Value },
    /// A value was seen both before and after a different state of the key.
    CameBack {
        key: String,
        value: Value,
        between: String,
    },
    /// A value was read after its expiry.
    Outlived { key: String, value: Value },
    /// A key was found when it cannot have had a value.
    FromNowhere { key: String, at: Time },
    /// More values vanished than the cache has counted.
    Unexplained {
        vanished: u64,
        counted: u64,
        first: String,
    },
}

impl Violation {
    /// Returns the affected key, if the violation concerns a single one.
    pub(crate) fn key(&self) -> Option<&str> {
        match self {
            Self::Wrong { key, .. }
            | Self::NeverWritten { key, .. }
            | Self::CameBack { key, .. }
            | Self::Outlived { key, .. }
            | Self::FromNowhere { key, .. } => Some(key),
            Self::Unexplained { .. } => None,
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wrong { key, how } => write!(f, "{key}: wrong bytes: {how}"),
            Self::NeverWritten { key, value } => write!(f, "{key}: {value:?} was never written"),
            Self::CameBack {
                key,
                value,
                between,
            } => write!(f, "{key}: {value:?} was seen before and after {between}"),
            Self::Outlived { key, value } => {
                write!(f, "{key}: {value:?} was read after its expiry")
            }
            Self::FromNowhere { key, at } => {
                write!(f, "{key}: found at {at:?}, when it cannot have had a value")
            }
            Self::Unexplained {
                vanished,
                counted,
                first,
            } => write!(
                f,
                "{vanished} values vanished, {counted} removals counted; first: {first}"
            ),
        }
    }
}

/// Statistics of a valid history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// A lower bound on the values that vanished without being deleted or expiring.
    pub(crate) vanished: u64,
}

/// Checks a history during which the cache counted `removals` evictions and losses.
///
/// # Errors
///
/// Returns all violations.
pub(crate) fn check(events: &[Event], removals: u64) -> Result<Verdict, Vec<Violation>> {
    let mut by_key: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
    for event in events {
        by_key.entry(&event.key).or_default().push(event);
    }
    let mut violations = Vec::new();
    let mut vanished = Vec::new();
    for (key, events) in by_key {
        let mut key = Key::new(key, events, &mut violations);
        key.check_zones(&mut violations);
        key.check_times(&mut violations);
        key.check_presence(&mut violations);
        vanished.extend(key.vanished());
    }
    if vanished.len() as u64 > removals {
        violations.push(Violation::Unexplained {
            vanished: vanished.len() as u64,
            counted: removals,
            first: vanished.swap_remove(0),
        });
    }
    if violations.is_empty() {
        Ok(Verdict {
            vanished: vanished.len() as u64,
        })
    } else {
        Err(violations)
    }
}

/// A value that was or may have been current, and the operations that saw it.
struct Version<'a> {
    value: Value,
    write: &'a Event,
    reads: Vec<&'a Event>,
    /// The earliest completion of an operation that saw the value, or [`NEVER`] if none is known to
    /// have.
    first_completed: Time,
    /// The latest invocation of an operation that saw the value.
    last_invoked: Time,
}

impl Version<'_> {
    fn ttl(&self) -> Option<Duration> {
        match self.write.operation {
            Operation::Set { ttl, .. } => ttl,
            _ => None,
        }
    }

    /// Returns whether it certainly took effect after `time` and before `end`.
    fn is_between(&self, time: Time, end: Time) -> bool {
        self.write.invoked > time && self.first_completed < end
    }
}

/// The events of one key, classified.
struct Key<'a> {
    name: &'a str,
    versions: Vec<Version<'a>>,
    /// Operations that found no value.
    absences: Vec<&'a Event>,
    /// Operations that found a value without returning it.
    presences: Vec<&'a Event>,
    /// Deletes that were or may have been applied.
    deletes: Vec<&'a Event>,
    expires: Vec<(&'a Event, Duration)>,
}

impl<'a> Key<'a> {
    fn new(name: &'a str, events: Vec<&'a Event>, violations: &mut Vec<Violation>) -> Self {
        let mut key = Self {
            name,
            versions: Vec::new(),
            absences: Vec::new(),
            presences: Vec::new(),
            deletes: Vec::new(),
            expires: Vec::new(),
        };
        for &event in &events {
            key.classify(event);
        }
        let index: HashMap<Value, usize> = key.versions.iter().map(|v| v.value).zip(0..).collect();
        for &event in &events {
            match &event.outcome {
                Outcome::Read(Ok(value)) => match index.get(value).copied() {
                    Some(at) if key.versions[at].write.invoked <= event.completed => {
                        let version = &mut key.versions[at];
                        version.reads.push(event);
                        version.first_completed = version.first_completed.min(event.completed);
                        version.last_invoked = version.last_invoked.max(event.invoked);
                    }
                    _ => violations.push(Violation::NeverWritten {
                        key: name.to_owned(),
                        value: *value,
                    }),
                },
                Outcome::Read(Err(how)) => violations.push(Violation::Wrong {
                    key: name.to_owned(),
                    how: how.clone(),
                }),
                _ => {}
            }
        }
        key.absences.sort_by_key(|absence| absence.invoked);
        key
    }

    fn classify(&mut self, event: &'a Event) {
        let may_be_done = matches!(event.outcome, Outcome::Done | Outcome::Unknown);
        match event.operation {
            Operation::Set { value, only_if, .. } => {
                if may_be_done {
                    let is_done = event.outcome == Outcome::Done;
                    self.versions.push(Version {
                        value,
                        write: event,
                        reads: Vec::new(),
                        first_completed: if is_done { event.completed } else { NEVER },
                        last_invoked: event.invoked,
                    });
                }
                match (only_if, &event.outcome) {
                    (Some(Only::Absent), Outcome::Done)
                    | (Some(Only::Present), Outcome::NotApplied) => {
                        self.absences.push(event);
                    }
                    (Some(Only::Present), Outcome::Done)
                    | (Some(Only::Absent), Outcome::NotApplied) => {
                        self.presences.push(event);
                    }
                    _ => {}
                }
            }
            Operation::Delete if may_be_done => self.deletes.push(event),
            Operation::Expire(ttl) if may_be_done => self.expires.push((event, ttl)),
            _ => {}
        }
        match (event.operation, &event.outcome) {
            (Operation::Get | Operation::Delete | Operation::Expire(_), Outcome::NotApplied) => {
                self.absences.push(event);
            }
            (Operation::Delete | Operation::Expire(_), Outcome::Done) => {
                self.presences.push(event);
            }
            _ => {}
        }
    }

    /// Checks that no other state was seen while a value was current.
    fn check_zones(&mut self, violations: &mut Vec<Violation>) {
        let mut came_back = |version: &Version<'_>, between: String| {
            violations.push(Violation::CameBack {
                key: self.name.to_owned(),
                value: version.value,
                between,
            });
        };
        let lasting = |version: &&Version<'_>| version.first_completed < version.last_invoked;
        for version in self.versions.iter().filter(lasting) {
            let (from, to) = (version.first_completed, version.last_invoked);
            for other in &self.versions {
                if other.value == version.value || other.first_completed == NEVER {
                    continue;
                }
                let (start, end) = (other.first_completed, other.last_invoked);
                let is_wrong = if start < end {
                    // The zones overlap. The ordering reports each pair only once.
                    from.max(start) < to.min(end) && (from, start) <= (start, from)
                } else {
                    from < end && start < to
                };
                if is_wrong {
                    came_back(version, format!("{:?}", other.value));
                }
            }
            let is_inside = |event: &&&Event| from < event.invoked && event.completed < to;
            let is_gone = |event: &&&Event| event.outcome == Outcome::Done;
            let own = |event: &&&Event| std::ptr::eq(**event, version.write);
            for delete in self.deletes.iter().filter(is_gone).filter(is_inside) {
                came_back(version, format!("a delete at {:?}", delete.completed));
            }
            let absences = self.absences.iter().filter(|event| !own(event));
            for absence in absences.filter(is_inside) {
                came_back(version, format!("a miss at {:?}", absence.completed));
            }
        }
    }

    /// Checks that no value was read after its expiry.
    fn check_times(&mut self, violations: &mut Vec<Violation>) {
        for version in &self.versions {
            let outlived = |read: &&&Event| self.latest_end(version, read) + SKEW < read.invoked;
            if version.reads.iter().any(|read| outlived(&read)) {
                violations.push(Violation::Outlived {
                    key: self.name.to_owned(),
                    value: version.value,
                });
            }
        }
    }

    /// Returns the latest possible expiry time of the version that `read` saw.
    fn latest_end(&self, version: &Version<'_>, read: &Event) -> Time {
        let after = |start: Time, ttl: Duration| start.checked_add(ttl).unwrap_or(NEVER - SKEW);
        // True if an expiry that was set by `time` has certainly been replaced since.
        let is_superseded = |time: Time| {
            self.expires.iter().any(|(expire, _)| {
                expire.outcome == Outcome::Done
                    && expire.invoked > time.max(version.first_completed)
                    && expire.completed < read.invoked
            })
        };
        let mut latest = Time::ZERO;
        if !is_superseded(version.first_completed) {
            latest = match version.ttl() {
                None => return NEVER - SKEW,
                Some(ttl) => after(version.first_completed, ttl),
            };
        }
        for (expire, ttl) in &self.expires {
            let is_before = expire.completed < version.write.invoked;
            if expire.invoked > read.completed {
                continue;
            }
            match expire.outcome {
                Outcome::Unknown => return NEVER - SKEW,
                _ if is_before || is_superseded(expire.completed) => {}
                _ => latest = latest.max(after(expire.completed, *ttl)),
            }
        }
        latest
    }

    /// Checks that a value can have existed for each operation that found one.
    fn check_presence(&mut self, violations: &mut Vec<Violation>) {
        for presence in &self.presences {
            let can_be_found = |version: &Version<'_>| {
                let since = version.first_completed;
                let is_gone = |event: &&&Event| {
                    event.invoked > since
                        && event.completed < presence.invoked
                        && event.outcome != Outcome::Unknown
                };
                version.write.invoked < presence.completed
                    && !std::ptr::eq(version.write, *presence)
                    && !self.versions_between(since, presence.invoked)
                    && self.deletes.iter().find(is_gone).is_none()
                    && self.absences.iter().find(is_gone).is_none()
            };
            if !self.versions.iter().any(can_be_found) {
                violations.push(Violation::FromNowhere {
                    key: self.name.to_owned(),
                    at: presence.completed,
                });
            }
        }
    }

    /// Returns whether any version certainly took effect between `time` and `end`.
    fn versions_between(&self, time: Time, end: Time) -> bool {
        self.versions.iter().any(|it| it.is_between(time, end))
    }

    /// Returns the misses that only a removal explains. Misses that a single removal can explain
    /// are listed once, so the length is a lower bound on the number of removals.
    fn vanished(&self) -> Vec<String> {
        let mut vanished = Vec::new();
        let mut last: Option<&Event> = None;
        for absence in &self.absences {
            let same = |last: &Event| !self.versions_between(last.completed, absence.invoked);
            if self.is_explained(absence) || last.is_some_and(same) {
                continue;
            }
            last = Some(absence);
            vanished.push(format!("{} at {:?}", self.name, absence.completed));
        }
        vanished
    }

    fn is_explained(&self, absence: &Event) -> bool {
        let was_never_set = !self
            .versions
            .iter()
            .any(|version| version.first_completed < absence.invoked);
        let was_deleted = self.deletes.iter().any(|delete| {
            let over = match delete.outcome {
                Outcome::Done => delete.completed,
                _ => NEVER,
            };
            delete.invoked < absence.completed && !self.versions_between(over, absence.invoked)
        });
        let has_expired = self.versions.iter().any(|version| {
            version.write.invoked < absence.completed
                && !self.versions_between(version.first_completed, absence.invoked)
                && self
                    .earliest_end(version, absence)
                    .is_some_and(|end| end <= absence.completed + SKEW)
        });
        was_never_set || was_deleted || has_expired
    }

    /// Returns the earliest possible expiry time of a version, given the operations that started
    /// before `absence` completed.
    fn earliest_end(&self, version: &Version<'_>, absence: &Event) -> Option<Time> {
        let own = version.ttl().map(|ttl| version.write.invoked + ttl);
        let changed = self.expires.iter().filter_map(|(expire, ttl)| {
            let can_be_its =
                expire.completed >= version.write.invoked || expire.outcome == Outcome::Unknown;
            let is_early = expire.invoked <= absence.completed;
            (can_be_its && is_early).then_some(expire.invoked + *ttl)
        });
        own.into_iter().chain(changed).min()
    }
}
