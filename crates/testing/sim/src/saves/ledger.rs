//! Checks what clients and the origin have seen against what was written. It does no I/O.
//!
//! One question serves both: may a read of this key during this time return this value? The origin
//! keeps the order if, once it shows a write, each key of that bucket has a value that a read since
//! the start of that write could return.

use std::collections::{BTreeMap, BTreeSet};

use crate::{history::Millis, values::length_of};

/// What a write does to its key. Values are given by their IDs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Put(u64),
    /// A put with `If-None-Match: *`, of a key that is never deleted.
    Create(u64),
    /// A copy of this key. Copies form no cycle.
    Copy(String),
    Delete,
}

/// What a read or a listing shows of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    Absent,
    Value(u64),
    Length(usize),
}

/// Something that has happened to a key, or to the bucket that it starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A read that began at this time has ended.
    Read(Millis, Seen),
    /// The origin has changed.
    Arrived(Seen),
    /// The cache claims that the origin has the bucket's writes before this time.
    Flushed(Millis),
    /// The cache claims that the origin has the key's writes so far.
    WrittenThrough,
    /// The cache has reported a loss, so reads may miss. Later writes must still wait.
    Lost,
    /// The unflushed writes of the key, or of a prefix that ends with `/`, need not arrive.
    GivenUp,
}

/// One attempt to write. Without an acknowledgement it may take effect at any later time, or never.
#[derive(Clone, Debug)]
struct Write {
    effect: Effect,
    began: Millis,
    acknowledged: Option<Millis>,
    /// When it failed, if it may not undo the writes that began afterwards.
    failed: Option<Millis>,
    is_given_up: bool,
}

impl Write {
    fn latest_effect(&self) -> Millis {
        self.acknowledged.unwrap_or(Millis::MAX)
    }

    /// Returns whether it may take effect after an acknowledged write that `began` at a time.
    fn may_follow(&self, began: Millis) -> bool {
        self.failed.unwrap_or(self.latest_effect()) >= began
    }

    fn is_promised_before(&self, time: Millis) -> bool {
        !self.is_given_up && self.latest_effect() < time
    }
}

/// The writes and events of a run. A key starts with its bucket and a slash.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    writes: BTreeMap<String, Vec<Write>>,
    events: Vec<(Millis, String, Event)>,
}

/// The origin at one point of the replay.
#[derive(Default)]
struct Origin<'a> {
    current: BTreeMap<&'a str, Seen>,
    arrived: BTreeSet<(&'a str, u64)>,
    /// For each bucket, the time before which all acknowledged writes must have arrived.
    flushed: BTreeMap<&'a str, Millis>,
}

impl Origin<'_> {
    /// Returns whether it lacks a put of `key` that was acknowledged `before` a time.
    fn has_skipped(&self, key: &str, write: &Write, before: Millis) -> bool {
        write.is_promised_before(before)
            && matches!(write.effect, Effect::Put(id) if !self.arrived.contains(&(key, id)))
    }

    fn flushed(&self, key: &str) -> Millis {
        self.flushed.get(bucket_of(key)).copied().unwrap_or(0)
    }
}

impl Ledger {
    /// Records the start of a write, and returns its index for [`Self::acknowledge`].
    pub(crate) fn begin(&mut self, at: Millis, key: &str, effect: Effect) -> usize {
        let writes = self.writes.entry(key.into()).or_default();
        writes.push(Write {
            effect,
            began: at,
            acknowledged: None,
            failed: None,
            is_given_up: false,
        });
        writes.len() - 1
    }

    pub(crate) fn acknowledge(&mut self, at: Millis, key: &str, index: usize) {
        self.writes.get_mut(key).expect("the write has begun")[index].acknowledged = Some(at);
    }

    /// Records a failure after which a write may still take effect, but not after a later one.
    pub(crate) fn fail(&mut self, at: Millis, key: &str, index: usize) {
        self.writes.get_mut(key).expect("the write has begun")[index].failed = Some(at);
    }

    /// Lets the failed writes of `key` that began by a time take effect in any order.
    pub(crate) fn excuse_failures(&mut self, at: Millis, key: &str) {
        let writes = self.writes.get_mut(key).into_iter().flatten();
        for write in writes.filter(|write| write.began <= at) {
            write.failed = None;
        }
    }

    pub(crate) fn record(&mut self, at: Millis, key: &str, event: Event) {
        self.events.push((at, key.into(), event));
    }

    /// Returns the keys below `prefix` that have been written.
    pub(crate) fn keys(&self, prefix: &str) -> Vec<String> {
        self.writes
            .keys()
            .filter(|key| key.starts_with(prefix))
            .cloned()
            .collect()
    }

    /// Returns the number of writes of `key` that have begun.
    pub(crate) fn attempts(&self, key: &str) -> usize {
        self.of(key).len()
    }

    /// Returns the number of writes that may have given `key` this value.
    pub(crate) fn writes_of(&self, key: &str, seen: Seen) -> usize {
        self.causes(key, seen, 0, Millis::MAX).count()
    }

    /// Returns the first violation.
    pub(crate) fn check(mut self) -> Result<(), String> {
        let mut events = std::mem::take(&mut self.events);
        events.sort_by_key(|(at, ..)| *at);
        let mut origin = Origin::default();
        for (at, key, event) in &events {
            self.replay(&mut origin, *at, key, *event)
                .map_err(|reason| format!("at {at}, after {event:?} of {key}, {reason}"))?;
        }
        // Reads come last, because they can notice a loss before it is reported.
        for (at, key, event) in &events {
            let Event::Read(began, seen) = *event else {
                continue;
            };
            let is_lost = || {
                events
                    .iter()
                    .any(|(_, lost, event)| *event == Event::Lost && covers(lost, key))
            };
            if !(self.may_show(key, seen, began, *at) || seen == Seen::Absent && is_lost()) {
                return Err(format!(
                    "a read of {key} from {began} to {at} got {seen:?}: {:?}",
                    self.of(key)
                ));
            }
        }
        let is_exclusive = |write: &&Write| {
            matches!(write.effect, Effect::Create(_)) && write.is_promised_before(Millis::MAX)
        };
        for (key, writes) in &self.writes {
            if writes.iter().filter(is_exclusive).count() > 1 {
                return Err(format!("{key} was created twice: {writes:?}"));
            }
        }
        Ok(())
    }

    fn replay<'a>(
        &mut self,
        origin: &mut Origin<'a>,
        at: Millis,
        key: &'a str,
        event: Event,
    ) -> Result<(), String> {
        let before = origin.flushed(key);
        let claimed = match event {
            Event::Read(..) | Event::Lost => return Ok(()),
            Event::WrittenThrough => return self.check_arrived(origin, key, at),
            Event::GivenUp => {
                for (key, writes) in self
                    .writes
                    .iter_mut()
                    .filter(|(other, _)| covers(key, other))
                {
                    for write in writes {
                        write.is_given_up |=
                            write.began <= at && write.latest_effect() >= origin.flushed(key);
                    }
                }
                return Ok(());
            }
            Event::Flushed(before) => before,
            Event::Arrived(seen) => {
                origin.current.insert(key, seen);
                if let Seen::Value(id) = seen {
                    origin.arrived.insert((key, id));
                }
                // Deletes and copies can look alike, and the earliest claims the least.
                let cause = self.causes(key, seen, before, at).next();
                let began = cause
                    .ok_or_else(|| format!("which no current write explains: {:?}", self.of(key)))?
                    .began;
                if is_unordered(key) {
                    return self.check_follows_ordered(origin, key, began);
                }
                began
            }
        };
        let before = before.max(claimed);
        origin.flushed.insert(bucket_of(key), before);
        for (other, writes) in self
            .writes
            .iter()
            .filter(|(other, _)| bucket_of(other) == bucket_of(key))
        {
            let seen = origin
                .current
                .get(other.as_str())
                .copied()
                .unwrap_or(Seen::Absent);
            let is_skipped = |write: &Write| origin.has_skipped(other, write, before);
            if !self.may_show(other, seen, before, at) || writes.iter().any(is_skipped) {
                return Err(format!(
                    "the origin lacks a write before {before} of {other}, and has {seen:?}: {writes:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that the ordered puts have arrived that an unordered write of `key` follows, which `began` at a time.
    fn check_follows_ordered(
        &self,
        origin: &Origin,
        key: &str,
        began: Millis,
    ) -> Result<(), String> {
        let ordered = self
            .writes
            .iter()
            .filter(|(other, _)| bucket_of(other) == bucket_of(key) && !is_unordered(other));
        for (other, writes) in ordered {
            if writes
                .iter()
                .any(|write| origin.has_skipped(other, write, began))
            {
                return Err(format!(
                    "the origin lacks an ordered write of {other}: {writes:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that the origin shows the write of `key` that was acknowledged `at` a time, or a later one.
    fn check_arrived(&self, origin: &Origin, key: &str, at: Millis) -> Result<(), String> {
        let writes = self.of(key);
        let Some(write) = writes.iter().find(|write| write.acknowledged == Some(at)) else {
            return Ok(());
        };
        let seen = origin.current.get(key).copied().unwrap_or(Seen::Absent);
        let mut causes = self.causes(key, seen, 0, at);
        if causes.any(|cause| cause.latest_effect() >= write.began) {
            return Ok(());
        }
        Err(format!("the origin still has {seen:?}: {writes:?}"))
    }

    fn of(&self, key: &str) -> &[Write] {
        self.writes.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns whether a read of `key` between two times may show `seen`.
    fn may_show(&self, key: &str, seen: Seen, from: Millis, to: Millis) -> bool {
        let is_unwritten = || {
            !self
                .of(key)
                .iter()
                .any(|write| write.is_promised_before(from))
        };
        seen == Seen::Absent && is_unwritten() || self.causes(key, seen, from, to).next().is_some()
    }

    /// Returns the writes whose result such a read may have seen, by their start.
    fn causes(
        &self,
        key: &str,
        seen: Seen,
        from: Millis,
        to: Millis,
    ) -> impl Iterator<Item = &Write> {
        let writes = self.of(key);
        let last = writes.iter().rfind(|write| write.is_promised_before(from));
        let replaced_before = last.map_or(0, |write| write.began);
        let current = writes
            .iter()
            .filter(move |write| write.began <= to && write.may_follow(replaced_before));
        current.filter(move |write| match (&write.effect, seen) {
            (effect, Seen::Absent) => *effect == Effect::Delete,
            (Effect::Delete, _) => false,
            (Effect::Put(id) | Effect::Create(id), Seen::Value(value)) => *id == value,
            (Effect::Put(id) | Effect::Create(id), Seen::Length(length)) => {
                length_of(*id) == length
            }
            (Effect::Copy(source), _) => {
                self.may_show(source, seen, write.began, write.latest_effect().min(to))
            }
        })
    }
}

/// Returns whether the writes of `key` declare that they need no order among themselves.
pub(crate) fn is_unordered(key: &str) -> bool {
    key.contains("/unordered-") && key.contains("/shard-")
}

pub(crate) fn bucket_of(key: &str) -> &str {
    key.split_once('/').map_or(key, |(bucket, _)| bucket)
}

fn covers(key_or_prefix: &str, key: &str) -> bool {
    key == key_or_prefix || key_or_prefix.ends_with('/') && key.starts_with(key_or_prefix)
}

#[cfg(test)]
mod tests {
    use super::{Event::*, Seen::*, *};

    /// Checks `events` after two concurrent shards, a copy of the first, and its replacement.
    fn passes(events: &[(&str, Event)]) -> bool {
        let mut ledger = Ledger::default();
        for (began, key, effect) in [
            (10, "b/one", Effect::Put(1)),
            (12, "b/two", Effect::Put(2)),
            (20, "b/copy", Effect::Copy("b/one".into())),
            (30, "b/one", Effect::Put(3)),
        ] {
            let index = ledger.begin(began, key, effect);
            ledger.acknowledge(began + 5, key, index);
        }
        for (at, (key, event)) in (100..).zip(events) {
            ledger.record(at, key, *event);
        }
        ledger.check().is_ok()
    }

    const ONE: (&str, Event) = ("b/one", Arrived(Value(1)));
    const TWO: (&str, Event) = ("b/two", Arrived(Value(2)));
    const COPY: (&str, Event) = ("b/copy", Arrived(Value(1)));
    const THREE: (&str, Event) = ("b/one", Arrived(Value(3)));

    #[test]
    fn only_concurrent_writes_may_arrive_in_any_order() {
        assert!(passes(&[TWO, ONE, COPY, THREE, ("b/", Flushed(99))]));
        assert!(!passes(&[ONE, COPY]));
        assert!(!passes(&[ONE, TWO, COPY, ("b/", Flushed(99))]));
        assert!(!passes(&[ONE, TWO, COPY, THREE, ("b/", Flushed(99)), ONE]));
    }

    #[test]
    fn failed_write_may_arrive_only_before_the_next() {
        for (order, is_valid) in [([1, 2], true), ([2, 1], false)] {
            let mut ledger = Ledger::default();
            let index = ledger.begin(10, "b/one", Effect::Put(1));
            ledger.fail(15, "b/one", index);
            let index = ledger.begin(20, "b/one", Effect::Put(2));
            ledger.acknowledge(25, "b/one", index);
            for (at, id) in (100..).zip(order) {
                ledger.record(at, "b/one", Arrived(Value(id)));
            }
            ledger.record(200, "b/", Flushed(199));
            assert_eq!(ledger.check().is_ok(), is_valid);
        }
    }

    #[test]
    fn copy_has_the_version_of_its_time() {
        assert!(!passes(&[ONE, TWO, ("b/copy", Arrived(Value(3)))]));
    }

    #[test]
    fn lost_write_holds_later_ones_until_it_is_given_up() {
        assert!(!passes(&[ONE, ("b/two", Lost), COPY, ("b/two", GivenUp)]));
        assert!(passes(&[ONE, ("b/two", Lost), ("b/two", GivenUp), COPY]));
    }

    #[test]
    fn read_is_current_unless_a_loss_is_reported() {
        assert!(passes(&[("b/one", Read(33, Value(1)))]));
        assert!(!passes(&[("b/one", Read(36, Value(1)))]));
        assert!(!passes(&[("b/two", Read(36, Absent))]));
        assert!(passes(&[("b/two", Read(36, Absent)), ("b/two", Lost)]));
    }
}
