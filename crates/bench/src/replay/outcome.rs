//! The results of a replay, as JSON and text. Latencies are in microseconds.

use std::{collections::BTreeMap, fmt::Write};

use serde::Serialize;

use super::{cost::Cost, play::Played, trace::Trace};
use crate::{
    report::{
        document::{Latency, latency},
        text::format_number,
    },
    tally::{RequestKind, Tally},
};

/// The results of a replay.
#[derive(Clone, Debug, Serialize)]
pub struct ReplayOutcome {
    /// The target that was measured.
    pub target: String,
    /// Number of trace requests replayed.
    pub requests: usize,
    /// Number of skipped requests, by operation.
    pub left_out: BTreeMap<String, u64>,
    /// Number of requests whose value size was capped.
    pub cut: u64,
    /// Seconds from the first request of the trace to the last.
    pub span_seconds: f64,
    /// Seconds that the replay took.
    pub seconds: f64,
    /// Number of GETs that returned a value.
    pub hits: u64,
    /// Number of GETs that missed.
    pub misses: u64,
    /// Fraction of GETs that were hits.
    pub hit_ratio: Option<f64>,
    /// Fraction of requested bytes that were hits.
    pub byte_hit_ratio: Option<f64>,
    /// Bytes read from the cache.
    pub bytes_out: u64,
    /// Bytes written to the cache.
    pub bytes_in: u64,
    /// Peak number of bytes held.
    pub most_held_bytes: u64,
    /// Number of requests that were delayed because no connection was free.
    pub late: u64,
    /// The longest such delay in seconds.
    pub latest_seconds: f64,
    /// Number of values that were verified byte by byte.
    pub verified: u64,
    /// Failed requests, by reason.
    pub failed: BTreeMap<String, u64>,
    /// Failures while deleting the keys afterwards, by reason.
    pub failed_after: BTreeMap<String, u64>,
    /// Latencies by value size.
    pub classes: Vec<Class>,
    /// Memory cost in GiB-seconds.
    pub cost: Cost,
}

/// The latencies of one size class.
#[derive(Clone, Debug, Serialize)]
pub struct Class {
    /// Upper bound of the class in bytes, or `None` for the largest class.
    pub up_to: Option<u64>,
    /// The count and latency of each kind of request.
    pub kinds: BTreeMap<&'static str, (u64, Latency)>,
}

impl ReplayOutcome {
    /// Summarizes a replay of `trace`.
    pub fn new(target: String, trace: &Trace, played: &Played, cost: Cost) -> Self {
        let mut all = Tally::default();
        played.by_size.values().for_each(|tally| all.merge(tally));
        let bytes =
            |kind: RequestKind| all.answered.get(&kind).map_or(0, |answered| answered.bytes);
        let (hits, misses) = (all.count(RequestKind::Get), all.count(RequestKind::Miss));
        let part =
            |part: u64, rest: u64| (part + rest > 0).then(|| part as f64 / (part + rest) as f64);
        Self {
            target,
            requests: trace.entries.len(),
            left_out: trace.others.clone(),
            cut: trace.cut,
            span_seconds: trace.span().as_secs_f64(),
            seconds: played.took.as_secs_f64(),
            hits,
            misses,
            hit_ratio: part(hits, misses),
            byte_hit_ratio: part(bytes(RequestKind::Get), played.missed_bytes),
            bytes_out: bytes(RequestKind::Get),
            bytes_in: bytes(RequestKind::Set),
            most_held_bytes: played.most_held,
            late: played.late,
            latest_seconds: played.max_delay.as_secs_f64(),
            verified: all.verified,
            failed: all.failed,
            failed_after: played.cleanup.failed.clone(),
            classes: played
                .by_size
                .iter()
                .map(|(up_to, tally)| class(*up_to, tally))
                .collect(),
            cost,
        }
    }

    /// Returns the number of failed requests.
    pub fn failures(&self) -> u64 {
        self.failed.values().chain(self.failed_after.values()).sum()
    }

    /// Renders the results as text, using `bytes` to format byte counts.
    pub fn text(&self, bytes: impl Fn(u64) -> String) -> String {
        let mut text = String::new();
        self.write(&mut text, bytes)
            .expect("writing to a String cannot fail");
        text
    }

    fn write(&self, text: &mut String, bytes: impl Fn(u64) -> String) -> std::fmt::Result {
        let percent =
            |part: Option<f64>| part.map_or("-".into(), |part| format!("{:.1}%", part * 100.0));
        let (requests, seconds, span) = (self.requests, self.seconds, self.span_seconds);
        writeln!(
            text,
            "{requests} requests to {} in {seconds:.1} s, recorded in {span:.1} s",
            self.target
        )?;
        for (operation, count) in &self.left_out {
            writeln!(text, "  {count} skipped: {operation}")?;
        }
        if self.cut > 0 {
            writeln!(text, "  {} capped at the maximum value size", self.cut)?;
        }
        if self.late > 0 {
            writeln!(
                text,
                "  {} late, by up to {:.3} s, because all connections were busy",
                self.late, self.latest_seconds
            )?;
        }
        for (reason, count) in self.failed.iter().chain(&self.failed_after) {
            writeln!(text, "  {count} failed: {reason}")?;
        }
        let (hits, misses) = (self.hits, self.misses);
        let (ratio, byte_ratio) = (percent(self.hit_ratio), percent(self.byte_hit_ratio));
        writeln!(
            text,
            "hits       {ratio} ({hits} of {}), {byte_ratio} of bytes",
            hits + misses
        )?;
        let (got, set) = (bytes(self.bytes_out), bytes(self.bytes_in));
        writeln!(
            text,
            "bytes      {got} read, {set} written, {} peak stored",
            bytes(self.most_held_bytes)
        )?;
        writeln!(text, "verified   {} values", self.verified)?;
        self.cost.write(text)?;
        writeln!(text, "latency, µs")?;
        for class in &self.classes {
            let size = class
                .up_to
                .map_or("larger".into(), |size| format!("up to {}", bytes(size)));
            for (kind, (count, latency)) in &class.kinds {
                let (p50, p99, max) = (
                    format_number(latency.p50),
                    format_number(latency.p99),
                    format_number(latency.max),
                );
                writeln!(
                    text,
                    "  {size:<16} {kind:<6} {count:>8}  p50 {p50:>6}  p99 {p99:>6}  max {max:>6}"
                )?;
            }
        }
        Ok(())
    }
}

impl Cost {
    fn write(&self, text: &mut String) -> std::fmt::Result {
        match (self.node_seconds, self.always_on_node_seconds) {
            (Some(awake), Some(always)) => {
                writeln!(
                    text,
                    "nodes      {awake:.1} s awake, compared with {always:.1} s if always on"
                )?;
            }
            _ => writeln!(text, "nodes      unknown without the proxy's metrics")?,
        }
        let nodes = self.nodes.map_or("unknown".into(), format_number);
        let (held, redis) = (
            format_number(self.held),
            format_number(self.redis_with_replica),
        );
        writeln!(
            text,
            "memory     {nodes} GiB s on nodes, {redis} GiB s as Redis with a replica, {held} GiB s held"
        )
    }
}

fn class(up_to: u64, tally: &Tally) -> Class {
    let kinds = tally.answered.iter().map(|(kind, answered)| {
        let times = (answered.latency.len(), latency(&answered.latency));
        (kind.name(), times)
    });
    Class {
        up_to: (up_to < u64::MAX).then_some(up_to),
        kinds: kinds.collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{
        replay::{play::class_of, trace::TraceLimits},
        request::{Failure, RequestOutcome as Answer},
    };

    fn outcome() -> ReplayOutcome {
        let text = "timestamp_ms,op,key,bytes\n0,GET,a,100\n1,HEAD,a,1\n2000,GET,a,900\n";
        let trace = Trace::read(
            text.as_bytes(),
            TraceLimits {
                requests: 10,
                largest: 500,
            },
        )
        .unwrap();
        let mut played = Played {
            took: Duration::from_secs(1),
            missed_bytes: 100,
            most_held: 100,
            ..Played::default()
        };
        let small = played.by_size.entry(class_of(100)).or_default();
        small.record(Answer::Miss, 1_000);
        small.record(Answer::Stored(100), 2_000);
        small.record(Answer::Hit(100), 3_000);
        let large = played.by_size.entry(u64::MAX).or_default();
        large.record(Answer::Hit(200), 4_000);
        large.fail(&Failure::TimedOut, 2);
        let cost = Cost::new(None, 0.0, 100, 1.0);
        ReplayOutcome::new("redis://127.0.0.1:1".into(), &trace, &played, cost)
    }

    #[test]
    fn hit_ratios_by_requests_and_bytes() {
        let outcome = outcome();
        assert_eq!(
            (outcome.hits, outcome.misses, outcome.failures()),
            (2, 1, 2)
        );
        assert_eq!(outcome.hit_ratio, Some(2.0 / 3.0));
        assert_eq!(outcome.byte_hit_ratio, Some(0.75));
        assert_eq!((outcome.bytes_out, outcome.bytes_in), (300, 100));
        assert_eq!(
            outcome
                .classes
                .iter()
                .map(|class| class.up_to)
                .collect::<Vec<_>>(),
            [Some(1024), None]
        );
    }

    #[test]
    fn text_includes_all_results() {
        let text = outcome().text(|bytes| format!("{bytes} B"));
        for part in [
            "2 requests to redis://127.0.0.1:1 in 1.0 s, recorded in 2.0 s",
            "1 skipped: HEAD",
            "1 capped at the maximum value size",
            "2 failed: timed out",
            "hits       66.7% (2 of 3), 75.0% of bytes",
            "bytes      300 B read, 100 B written, 100 B peak stored",
            "nodes      unknown",
            "up to 1024 B     set           1  p50   2.00",
            "larger           get           1",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
