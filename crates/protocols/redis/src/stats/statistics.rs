//! Per-command call counts, latencies and errors, for `INFO` and `LATENCY HISTOGRAM`.
//!
//! Recording costs one lookup per run of commands with the same name, and an atomic addition per
//! command.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use infinicache_host::hash::IdMap;
use parking_lot::Mutex;

use super::{
    info::CommandSummary,
    record::{CommandRecord, CommandResult},
};
use crate::acl;

/// Histogram buckets per power of two: durations are bucketed by their three highest bits.
const SUB_BUCKETS: usize = 4;

/// Limits on the number and length of distinct error codes, because scripts can invent codes.
const MAX_ERROR_CODES: usize = 128;
const MAX_ERROR_CODE_LEN: usize = 64;

/// Powers of two in the histogram. The last bucket also takes durations above 2^32 µs (71 minutes).
const MAGNITUDES: usize = 32;

/// The counters of all commands and error codes.
#[derive(Debug)]
pub(crate) struct CommandStatistics {
    commands: IdMap<&'static str, CommandCounters>,
    /// Number of error replies by error code, which is their first word.
    errors: Mutex<BTreeMap<Box<str>, u64>>,
}

/// The counters of one command.
#[derive(Debug)]
pub(crate) struct CommandCounters {
    /// Latency histogram of the executed calls; see [`bucket`].
    calls: [AtomicU64; MAGNITUDES * SUB_BUCKETS],
    microseconds: AtomicU64,
    /// Calls that were rejected before execution.
    rejected: AtomicU64,
    failed: AtomicU64,
}

impl Default for CommandStatistics {
    fn default() -> Self {
        let counters = || CommandCounters {
            calls: std::array::from_fn(|_| AtomicU64::new(0)),
            microseconds: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        };
        Self {
            commands: acl::served().map(|name| (name, counters())).collect(),
            errors: Mutex::default(),
        }
    }
}

impl CommandStatistics {
    /// Counts completed commands. Unknown commands are ignored.
    pub(crate) fn count(&self, records: &[CommandRecord]) {
        for group in records.chunk_by(|one, other| one.name == other.name) {
            if let Some(command) = self.commands.get(group[0].name) {
                command.count(group);
            }
        }
    }

    /// Counts an error reply under its error code.
    pub(crate) fn count_error(&self, text: &[u8]) {
        let code = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        let code = str::from_utf8(code).ok();
        let Some(code) = code.filter(|code| code.len() <= MAX_ERROR_CODE_LEN) else {
            return;
        };
        let mut errors = self.errors.lock();
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < MAX_ERROR_CODES {
            errors.insert(code.into(), 1);
        }
    }

    /// Resets all counters.
    pub(crate) fn reset(&self) {
        for command in self.commands.values() {
            let others = [&command.microseconds, &command.rejected, &command.failed];
            let counters = command.calls.iter().chain(others);
            counters.for_each(|counter| counter.store(0, Relaxed));
        }
        let mut errors = self.errors.lock();
        errors.clear();
    }

    /// Returns the name and counters of each command that has been executed or rejected.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (&'static str, &CommandCounters)> {
        let commands = acl::served();
        let commands = commands.filter_map(|name| Some((name, self.commands.get(name)?)));
        commands.filter(|(_, command)| command.calls() + command.rejected.load(Relaxed) > 0)
    }

    /// Returns a summary of each command that has been executed or rejected.
    pub(crate) fn summaries(&self) -> Vec<CommandSummary> {
        let commands = self.commands();
        let summaries = commands.map(|(name, command)| CommandSummary {
            name,
            calls: command.calls(),
            microseconds: command.microseconds.load(Relaxed),
            rejected: command.rejected.load(Relaxed),
            failed: command.failed.load(Relaxed),
            percentiles: [50.0, 99.0, 99.9].map(|percent| command.percentile(percent)),
        });
        summaries.collect()
    }

    /// Returns each error code with its number of replies.
    pub(crate) fn errors(&self) -> Vec<(Box<str>, u64)> {
        let errors = self.errors.lock();
        let errors = errors.iter();
        errors.map(|(code, count)| (code.clone(), *count)).collect()
    }
}

impl CommandCounters {
    fn count(&self, records: &[CommandRecord]) {
        let mut microseconds = 0;
        for it in records {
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

    /// Returns the number of executed calls.
    pub(crate) fn calls(&self) -> u64 {
        self.calls.iter().map(|calls| calls.load(Relaxed)).sum()
    }

    /// Returns the latency at percentile `percent` in microseconds, overestimated by at most 25%.
    fn percentile(&self, percent: f64) -> u64 {
        let wanted = (self.calls() as f64 * percent / 100.0).ceil() as u64;
        let mut seen = 0;
        let calls = self.calls.iter().map(|calls| calls.load(Relaxed));
        let mut reached = calls.map(|calls| {
            seen += calls;
            seen >= wanted
        });
        reached.position(|it| it).map_or(0, upper_bound)
    }

    /// Returns the cumulative histogram as pairs of a power of two in microseconds and the number
    /// of calls below it. Bounds that add no calls are skipped.
    pub(crate) fn cumulative_by_magnitude(&self) -> Vec<(u64, u64)> {
        let (mut cumulative, mut seen) = (Vec::new(), 0);
        for (magnitude, calls) in self.calls.chunks(SUB_BUCKETS).enumerate() {
            let calls: u64 = calls.iter().map(|calls| calls.load(Relaxed)).sum();
            seen += calls;
            if calls > 0 {
                cumulative.push((1 << (magnitude + 1), seen));
            }
        }
        cumulative
    }
}

/// Returns the index of the histogram bucket for `elapsed`.
fn bucket(elapsed: Duration) -> usize {
    let microseconds = (elapsed.as_micros() as u64).max(1);
    let magnitude = microseconds.ilog2() as usize;
    let part = ((microseconds * SUB_BUCKETS as u64) >> magnitude) as usize - SUB_BUCKETS;
    (magnitude * SUB_BUCKETS + part).min(MAGNITUDES * SUB_BUCKETS - 1)
}

/// Returns the inclusive upper bound of `bucket`, in microseconds.
fn upper_bound(bucket: usize) -> u64 {
    let (magnitude, part) = (bucket / SUB_BUCKETS, bucket % SUB_BUCKETS);
    let end = ((SUB_BUCKETS + part + 1) << magnitude).div_ceil(SUB_BUCKETS);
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
    fn bucket_bound_is_within_25_percent() {
        for microseconds in (1..2_000).chain([65_535, 65_536, 1_000_000, 1 << 30]) {
            let bound = upper_bound(bucket(Duration::from_micros(microseconds)));
            assert!(
                (microseconds..=microseconds * 5 / 4).contains(&bound),
                "{microseconds} {bound}"
            );
        }
        let huge = Duration::from_secs(1 << 40);
        assert_eq!(bucket(huge), MAGNITUDES * SUB_BUCKETS - 1);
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
        let summaries = statistics.summaries();
        let [get, set] = &summaries[..] else {
            panic!("{summaries:?}");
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
