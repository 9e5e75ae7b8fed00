//! What `INFO` tells of the commands that were run: how often, how long they took, how they failed.
//!
//! Counting takes a look-up for commands of one name that follow each other, and an addition for each
//! of them.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use infinicache_host::hash::IdMap;
use parking_lot::Mutex;

use super::{
    info::CommandFigures,
    record::{CommandRecord, CommandResult},
};
use crate::acl;

/// The proxy tells times apart by their highest bit, and two more.
const PARTS: usize = 4;

/// Different words that are counted, and how long they may be: scripts make some up.
const WORDS: usize = 128;
const LONGEST_WORD: usize = 64;

/// Longer times than 2^31 microseconds, which are 35 minutes, count as that.
const MAGNITUDES: usize = 32;

/// The figures of all commands.
#[derive(Debug)]
pub(crate) struct CommandStatistics {
    commands: IdMap<&'static str, CommandCounters>,
    /// By the first word of their text.
    errors: Mutex<BTreeMap<Box<str>, u64>>,
}

/// What is counted of a command.
#[derive(Debug)]
pub(crate) struct CommandCounters {
    /// Calls that were run, by how long they took.
    calls: [AtomicU64; MAGNITUDES * PARTS],
    microseconds: AtomicU64,
    /// Calls that were refused before they were run.
    rejected: AtomicU64,
    failed: AtomicU64,
}

impl Default for CommandStatistics {
    fn default() -> Self {
        let figures = || CommandCounters {
            calls: std::array::from_fn(|_| AtomicU64::new(0)),
            microseconds: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        };
        Self {
            commands: acl::served().map(|name| (name, figures())).collect(),
            errors: Mutex::default(),
        }
    }
}

impl CommandStatistics {
    /// Commands were answered.
    pub(crate) fn count(&self, answered: &[CommandRecord]) {
        for alike in answered.chunk_by(|one, other| one.name == other.name) {
            if let Some(command) = self.commands.get(alike[0].name) {
                command.count(alike);
            }
        }
    }

    /// An error was replied.
    pub(crate) fn count_error(&self, text: &[u8]) {
        let word = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        let word = str::from_utf8(word).ok();
        let Some(word) = word.filter(|word| word.len() <= LONGEST_WORD) else {
            return;
        };
        let mut errors = self.errors.lock();
        if let Some(count) = errors.get_mut(word) {
            *count += 1;
        } else if errors.len() < WORDS {
            errors.insert(word.into(), 1);
        }
    }

    /// Forgets everything.
    pub(crate) fn reset(&self) {
        for command in self.commands.values() {
            let others = [&command.microseconds, &command.rejected, &command.failed];
            let counters = command.calls.iter().chain(others);
            counters.for_each(|counter| counter.store(0, Relaxed));
        }
        let mut errors = self.errors.lock();
        errors.clear();
    }

    /// The commands that were called, by name.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (&'static str, &CommandCounters)> {
        let commands = acl::served();
        let commands = commands.filter_map(|name| Some((name, self.commands.get(name)?)));
        commands.filter(|(_, command)| command.calls() + command.rejected.load(Relaxed) > 0)
    }

    /// The same as numbers.
    pub(crate) fn figures(&self) -> Vec<CommandFigures> {
        let commands = self.commands();
        let figures = commands.map(|(name, command)| CommandFigures {
            name,
            calls: command.calls(),
            microseconds: command.microseconds.load(Relaxed),
            rejected: command.rejected.load(Relaxed),
            failed: command.failed.load(Relaxed),
            percentiles: [50.0, 99.0, 99.9].map(|percent| command.percentile(percent)),
        });
        figures.collect()
    }

    /// The first words of errors, and how often there were such.
    pub(crate) fn errors(&self) -> Vec<(Box<str>, u64)> {
        let errors = self.errors.lock();
        let errors = errors.iter();
        errors.map(|(word, count)| (word.clone(), *count)).collect()
    }
}

impl CommandCounters {
    fn count(&self, alike: &[CommandRecord]) {
        let mut microseconds = 0;
        for it in alike {
            if it.result == CommandResult::Rejected {
                self.rejected.fetch_add(1, Relaxed);
                continue;
            }
            if it.result == CommandResult::Error {
                self.failed.fetch_add(1, Relaxed);
            }
            microseconds += it.elapsed.as_micros() as u64;
            self.calls[bucket(it.elapsed)].fetch_add(1, Relaxed);
        }
        self.microseconds.fetch_add(microseconds, Relaxed);
    }

    /// How often it was run.
    pub(crate) fn calls(&self) -> u64 {
        self.calls.iter().map(|calls| calls.load(Relaxed)).sum()
    }

    /// A time in microseconds in which this share of its calls were done; no more than a quarter
    /// longer than the least such time.
    fn percentile(&self, percent: f64) -> u64 {
        let wanted = (self.calls() as f64 * percent / 100.0).ceil() as u64;
        let mut seen = 0;
        let calls = self.calls.iter().map(|calls| calls.load(Relaxed));
        let mut reached = calls.map(|calls| {
            seen += calls;
            seen >= wanted
        });
        reached.position(|it| it).map_or(0, most)
    }

    /// Powers of two in microseconds, and how many calls took no longer, as far as that changes.
    pub(crate) fn cumulative_by_magnitude(&self) -> Vec<(u64, u64)> {
        let (mut cumulative, mut seen) = (Vec::new(), 0);
        for (magnitude, calls) in self.calls.chunks(PARTS).enumerate() {
            let calls: u64 = calls.iter().map(|calls| calls.load(Relaxed)).sum();
            seen += calls;
            if calls > 0 {
                cumulative.push((1 << (magnitude + 1), seen));
            }
        }
        cumulative
    }
}

/// Where a time counts.
fn bucket(elapsed: Duration) -> usize {
    let microseconds = (elapsed.as_micros() as u64).max(1);
    let magnitude = microseconds.ilog2() as usize;
    let part = ((microseconds * PARTS as u64) >> magnitude) as usize - PARTS;
    (magnitude * PARTS + part).min(MAGNITUDES * PARTS - 1)
}

/// The longest time that counts there, in microseconds.
fn most(bucket: usize) -> u64 {
    let (magnitude, part) = (bucket / PARTS, bucket % PARTS);
    let end = ((PARTS + part + 1) << magnitude).div_ceil(PARTS);
    end as u64 - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(name: &'static str, result: CommandResult, microseconds: u64) -> CommandRecord {
        CommandRecord {
            name,
            result,
            hit: None,
            bytes: 0,
            elapsed: Duration::from_micros(microseconds),
        }
    }

    #[test]
    fn a_time_counts_where_it_is_no_more_than_a_quarter_shorter_than_the_longest() {
        for microseconds in (1..2_000).chain([65_535, 65_536, 1_000_000, 1 << 30]) {
            let longest = most(bucket(Duration::from_micros(microseconds)));
            assert!(
                (microseconds..=microseconds * 5 / 4).contains(&longest),
                "{microseconds} {longest}"
            );
        }
        let ages = Duration::from_secs(1 << 40);
        assert_eq!(bucket(ages), MAGNITUDES * PARTS - 1);
    }

    #[test]
    fn commands_are_counted_by_name_and_result() {
        let statistics = CommandStatistics::default();
        statistics.count(&[
            record("get", CommandResult::Ok, 10),
            record("get", CommandResult::Ok, 100),
            record("get", CommandResult::Error, 1_000),
            record("set", CommandResult::Rejected, 5),
            record("unknown", CommandResult::Rejected, 5),
        ]);
        let figures = statistics.figures();
        let [get, set] = &figures[..] else {
            panic!("{figures:?}");
        };
        assert_eq!(
            (get.name, get.calls, get.failed, get.rejected),
            ("get", 3, 1, 0)
        );
        assert_eq!((get.microseconds, get.percentiles[0]), (1_110, 111));
        assert_eq!((set.name, set.calls, set.rejected), ("set", 0, 1));
        let (_, get) = statistics.commands().next().unwrap();
        assert_eq!(
            get.cumulative_by_magnitude(),
            [(16, 1), (128, 2), (1024, 3)]
        );
        statistics.reset();
        assert_eq!(statistics.commands().count(), 0);
    }

    #[test]
    fn errors_are_counted_by_their_first_word() {
        let statistics = CommandStatistics::default();
        for text in [&b"ERR no"[..], b"OOM", b"ERR never"] {
            statistics.count_error(text);
        }
        assert_eq!(statistics.errors(), [("ERR".into(), 2), ("OOM".into(), 1)]);
    }
}
