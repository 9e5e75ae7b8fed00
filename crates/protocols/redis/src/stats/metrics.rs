//! Metrics of the Redis port: connections, commands and access control.

use std::time::Duration;

use infinicache_daemon::{
    metrics::{ByReason, counters_by_reason, seconds_histogram},
    register_metrics,
};
use infinicache_host::hash::{IdDashMap, dash_map};
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};

use super::{
    last_use::LastUse,
    record::{CommandRecord, CommandResult},
};

/// Labels for the command name and the size class of the value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByCommand {
    command: &'static str,
    size: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByCommandResult {
    command: &'static str,
    result: &'static str,
}

/// The metrics of the Redis port.
#[derive(Debug)]
pub struct Metrics {
    commands: Family<ByCommandResult, Counter>,
    seconds: Family<ByCommand, Histogram>,
    /// The series of both families by command, success and size, cached as label hashing is slow.
    series: IdDashMap<(&'static str, bool, usize), (Counter, Histogram)>,
    pub(crate) connections: Gauge,
    pub(crate) links: Gauge,
    /// Only the report has this number.
    pub(crate) plain_peers: Gauge,
    closed: Family<ByReason, Counter>,
    denied: Family<ByReason, Counter>,
    users_stale: Gauge,
    last_use: LastUse,
}

impl Default for Metrics {
    fn default() -> Self {
        let closed = [
            "stalled",
            "idle",
            "vanished",
            "no_memory",
            "aborted_reply",
            "too_many",
        ];
        Self {
            commands: Family::default(),
            seconds: Family::new_with_constructor(seconds_histogram),
            series: dash_map(),
            connections: Gauge::default(),
            links: Gauge::default(),
            plain_peers: Gauge::default(),
            closed: counters_by_reason(&closed),
            denied: counters_by_reason(&["command", "key", "channel", "auth"]),
            users_stale: Gauge::default(),
            last_use: LastUse::default(),
        }
    }
}

impl Metrics {
    /// Adds these metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            commands: "commands", "Commands by name and result";
            seconds: "command_duration" in Seconds, "Time from the first byte of a command to the last byte of its reply, by value size";
            connections: "connections", "Open client connections";
            links: "relay_links", "Open relay connections of smart clients";
            closed: "connections_closed", "Client connections closed by the proxy, by reason";
            denied: "denied", "Requests denied by access control, by reason";
            users_stale: "users_stale", "1 while the ACL or password file is invalid and the previous users apply";
        }
    }

    /// Returns the number of open connections from proxies and fronts that are not encrypted.
    pub fn plain_peers(&self) -> u32 {
        self.plain_peers.get().try_into().unwrap_or_default()
    }

    /// Returns the time since a client last used the cache.
    pub fn idle_time(&self) -> Duration {
        self.last_use.ago()
    }

    pub(crate) fn last_use(&self) -> &LastUse {
        &self.last_use
    }

    /// Records the results and durations of completed commands.
    pub(crate) fn record_commands(&self, records: &[CommandRecord]) {
        self.last_use
            .record_commands(records.iter().map(|it| it.name));
        let kind = |it: &CommandRecord| {
            let is_ok = it.result == CommandResult::Ok;
            (it.name, is_ok, size_class(it.bytes))
        };
        for group in records.chunk_by(|one, other| kind(one) == kind(other)) {
            let labels @ (command, is_ok, class) = kind(&group[0]);
            let series = self.series.get(&labels).unwrap_or_else(|| {
                let result = if is_ok { "ok" } else { "error" };
                let size = SIZE_CLASSES[class].0;
                let counter = ByCommandResult { command, result };
                let counter = self.commands.get_or_create_owned(&counter);
                let seconds = ByCommand { command, size };
                let seconds = self.seconds.get_or_create_owned(&seconds);
                let entry = self.series.entry(labels);
                entry.or_insert((counter, seconds)).downgrade()
            });
            let (counter, seconds) = series.value();
            counter.inc_by(group.len() as u64);
            for it in group {
                seconds.observe(it.elapsed.as_secs_f64());
            }
        }
    }

    /// Counts a connection that the proxy closed for `reason`, such as `stalled` or `idle`.
    pub(crate) fn record_closed(&self, reason: &'static str) {
        self.closed.get_or_create(&ByReason { reason }).inc();
    }

    /// Counts an access control denial. `reason` is `command`, `key`, `channel` or `auth`.
    pub(crate) fn record_denied(&self, reason: &'static str) {
        self.denied.get_or_create(&ByReason { reason }).inc();
    }

    /// Records whether the last reload of the ACL or password file succeeded.
    pub fn record_users_reload(&self, succeeded: bool) {
        self.users_stale.set(i64::from(!succeeded));
    }
}

/// The label of each size class, and its inclusive upper bound in bytes.
const SIZE_CLASSES: [(&str, u64); 6] = [
    ("1KiB", 1 << 10),
    ("32KiB", 32 << 10),
    ("1MiB", 1 << 20),
    ("16MiB", 16 << 20),
    ("256MiB", 256 << 20),
    ("more", u64::MAX),
];

/// Returns the index into [`SIZE_CLASSES`] for a value of `bytes`.
fn size_class(bytes: u64) -> usize {
    let smaller = SIZE_CLASSES.iter().take_while(|(_, max)| *max < bytes);
    smaller.count()
}

#[cfg(test)]
mod tests {
    use infinicache_daemon::exposition;

    use super::*;

    #[test]
    fn batched_and_single_records_count_equally() {
        let record = |name, result, bytes| CommandRecord {
            name,
            result,
            hit: (name == "get").then_some(bytes > 0),
            bytes,
            elapsed: Duration::from_millis(1),
        };
        let all = [
            record("get", CommandResult::Ok, 10),
            record("get", CommandResult::Ok, 1_024),
            record("get", CommandResult::Ok, 1_025),
            record("set", CommandResult::Ok, 0),
            record("get", CommandResult::Ok, 0),
            record("get", CommandResult::Error, 0),
        ];
        let rendered = |metrics: &Metrics| {
            let mut registry = Registry::default();
            metrics.register(&mut registry);
            let text = exposition::text(&registry);
            let mut lines: Vec<String> = text.lines().map(String::from).collect();
            // The order of series within a family is unspecified.
            lines.sort();
            lines
        };
        let (together, apart) = (Metrics::default(), Metrics::default());
        together.record_commands(&all);
        all.chunks(1).for_each(|one| apart.record_commands(one));
        assert_eq!(rendered(&together), rendered(&apart));
        let expected = "commands_total{command=\"get\",result=\"ok\"} 4";
        assert!(rendered(&together).contains(&expected.to_owned()));
    }
}
