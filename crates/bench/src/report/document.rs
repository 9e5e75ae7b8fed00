//! The JSON report. Latencies are in microseconds.

use std::{
    collections::BTreeMap,
    time::{SystemTime, UNIX_EPOCH},
};

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::{
    compare::{Ratio, Round},
    memory::Memory,
    plan::Measured,
    tally::{Answered, Tally},
    workload::Axis,
};

/// A complete report.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    /// Name and version of the program that made the report.
    pub generator: String,
    /// Creation time in Unix seconds.
    pub made_at: u64,
    /// Number of cores on the machine that generated the load.
    pub cores: usize,
    /// The targets that were measured.
    pub targets: Vec<String>,
    /// The workloads and their results.
    pub workloads: Vec<WorkloadDocument>,
}

/// The results of one workload.
#[derive(Clone, Debug, Serialize)]
pub struct WorkloadDocument {
    /// One-line description of the workload.
    pub name: String,
    /// The workload's position on each axis.
    pub along: Vec<Along>,
    /// Total size of its values in bytes.
    pub bytes: u64,
    /// `closed` or `open`.
    pub r#loop: &'static str,
    /// Requests per second, for an open loop.
    pub rate: Option<f64>,
    /// Configured duration of a round in seconds.
    pub duration: f64,
    /// Fraction of values read that are verified.
    pub verified_part: f64,
    /// Random seed.
    pub seed: u64,
    /// Each round of each target, in order.
    pub rounds: Vec<RoundDocument>,
    /// The sum of all rounds, for each target.
    pub totals: Vec<RoundDocument>,
    /// Failures while setting the keys beforehand and deleting them afterwards, for each target.
    pub failed_around: Vec<BTreeMap<String, u64>>,
    /// Each target's memory use after the keys were set.
    pub memory: Vec<Memory>,
    /// The comparison of the first target with the second.
    pub ratios: Vec<Ratio>,
}

/// A workload's position on a curve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Along {
    /// The parameter that varies along the curve.
    pub axis: Axis,
    /// This workload's value of that parameter.
    pub place: u64,
    /// One-line description of the other parameters, which all points of the curve share.
    pub besides: String,
}

/// The results of one target in one round, or in all rounds.
#[derive(Clone, Debug, Serialize)]
pub struct RoundDocument {
    /// Index of the target, starting at 0.
    pub target: usize,
    /// Duration in seconds.
    pub seconds: f64,
    /// Successful requests per second.
    pub requests_per_second: f64,
    /// Value bytes per second.
    pub bytes_per_second: f64,
    /// Successful requests, by kind: get, miss, set, delete.
    pub answered: BTreeMap<&'static str, AnsweredDocument>,
    /// Failed requests, by reason.
    pub failed: BTreeMap<String, u64>,
    /// Number of values that were verified byte by byte.
    pub verified: u64,
    /// Number of scheduled requests that were not sent before time ran out.
    pub unstarted: u64,
}

/// The successful requests of one kind.
#[derive(Clone, Debug, Serialize)]
pub struct AnsweredDocument {
    /// Number of requests.
    pub count: u64,
    /// Total size of their values in bytes.
    pub bytes: u64,
    /// Their latency distribution.
    pub latency: Latency,
}

/// A latency distribution, in microseconds.
#[derive(Clone, Debug, Serialize)]
pub struct Latency {
    /// Minimum.
    pub min: f64,
    /// Mean.
    pub mean: f64,
    /// Median.
    pub p50: f64,
    /// 90th percentile.
    pub p90: f64,
    /// 99th percentile.
    pub p99: f64,
    /// 99.9th percentile.
    pub p999: f64,
    /// Maximum.
    pub max: f64,
    /// Pairs of a quantile, from 0 to 1, and the latency at that quantile.
    pub curve: Vec<(f64, f64)>,
}

impl Document {
    /// Builds the report from the measurements of `targets`.
    pub fn new(targets: Vec<String>, measured: &[Measured]) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let workload = |measured| workload(measured, targets.len());
        Self {
            generator: format!("infinicache {}", env!("CARGO_PKG_VERSION")),
            made_at: now.unwrap_or_default().as_secs(),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            workloads: measured.iter().map(workload).collect(),
            targets,
        }
    }
}

fn workload(measured: &Measured, targets: usize) -> WorkloadDocument {
    let workload = &measured.workload;
    let along = |axis| {
        let place = workload.position(axis)?;
        let besides = workload.describe_without(axis);
        Some(Along {
            axis,
            place,
            besides,
        })
    };
    WorkloadDocument {
        name: workload.describe(),
        along: Axis::ALL.into_iter().filter_map(along).collect(),
        bytes: workload.bytes(),
        r#loop: if workload.rate.is_some() {
            "open"
        } else {
            "closed"
        },
        rate: workload.rate,
        duration: workload.duration.as_secs_f64(),
        verified_part: workload.verified,
        seed: workload.seed,
        rounds: measured.rounds.iter().map(round).collect(),
        totals: (0..targets)
            .map(|target| round(&measured.total(target)))
            .collect(),
        failed_around: measured
            .setup_and_cleanup
            .iter()
            .map(|tally| tally.failed.clone())
            .collect(),
        memory: measured.memory.clone(),
        ratios: measured.ratios.clone(),
    }
}

fn round(round: &Round) -> RoundDocument {
    let Tally {
        answered,
        failed,
        verified,
        unstarted,
    } = &round.tally;
    let seconds = round.took.as_secs_f64();
    let rate = |amount: u64| {
        if seconds > 0.0 {
            amount as f64 / seconds
        } else {
            0.0
        }
    };
    let kinds = answered
        .iter()
        .map(|(kind, answered)| (kind.name(), kind_document(answered)));
    RoundDocument {
        target: round.target,
        seconds,
        requests_per_second: rate(round.tally.succeeded()),
        bytes_per_second: rate(round.tally.bytes()),
        answered: kinds.collect(),
        failed: failed.clone(),
        verified: *verified,
        unstarted: *unstarted,
    }
}

fn kind_document(answered: &Answered) -> AnsweredDocument {
    AnsweredDocument {
        count: answered.latency.len(),
        bytes: answered.bytes,
        latency: latency(&answered.latency),
    }
}

/// Summarizes a histogram of nanoseconds.
pub(crate) fn latency(histogram: &Histogram<u64>) -> Latency {
    let micros = |nanos: u64| nanos as f64 / 1e3;
    let at = |part: f64| micros(histogram.value_at_quantile(part));
    // Twelve points for each additional nine (90%, 99%, ...), as far as the samples resolve them.
    let steps = (0..60).map(|step| 1.0 - 10_f64.powf(-f64::from(step) / 12.0));
    let resolved = |part: &f64| (1.0 - part) * histogram.len() as f64 >= 1.0;
    let curve = steps.take_while(resolved).chain([1.0]);
    Latency {
        min: micros(histogram.min()),
        mean: histogram.mean() / 1e3,
        p50: at(0.5),
        p90: at(0.9),
        p99: at(0.99),
        p999: at(0.999),
        max: micros(histogram.max()),
        curve: curve.map(|part| (part, at(part))).collect(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::{
        compare::{compare, tests::round},
        request::Failure,
        workload::{Workload, tests::small},
    };

    /// Returns a report of two sizes on two targets. The second is half as fast and fails once.
    pub(crate) fn report() -> Document {
        let targets = ["redis://127.0.0.1:1", "infinicache://127.0.0.1:2"].map(String::from);
        let measured = |size: &str| {
            let mut rounds = vec![
                round(0, 2000, 10),
                round(1, 1000, 20),
                round(1, 1100, 20),
                round(0, 2100, 10),
            ];
            rounds[1].tally.fail(&Failure::Refused("OOM".into()), 1);
            Measured {
                workload: Workload {
                    sizes: size.parse().unwrap(),
                    ..small()
                },
                ratios: compare(&rounds),
                rounds,
                setup_and_cleanup: vec![Tally::default(), Tally::default()],
                memory: vec![
                    Memory {
                        used: Some(1 << 20),
                        resident: Some(2 << 20),
                    },
                    Memory::default(),
                ],
            }
        };
        Document::new(targets.to_vec(), &[measured("1KiB"), measured("1MiB")])
    }

    #[test]
    fn document_contains_all_measurements() {
        let json = serde_json::to_value(report()).unwrap();
        let workload = &json["workloads"][1];
        assert_eq!(workload["along"][0]["axis"], "size");
        assert_eq!(workload["along"][0]["place"], 1 << 20);
        assert_eq!(workload["loop"], "closed");
        assert_eq!(
            workload["along"][0]["besides"],
            "get 80%, set 20% · 2 connections · 100 keys"
        );
        assert_eq!(workload["bytes"], 100 << 20);
        assert_eq!(workload["memory"][0]["resident"], 2 << 20);
        assert_eq!(workload["rounds"][1]["failed"]["refused: OOM"], 1);
        assert_eq!(workload["totals"][0]["answered"]["get"]["count"], 4100);
        assert_eq!(workload["totals"][1]["failed"]["refused: OOM"], 1);
        assert_eq!(workload["totals"][1]["seconds"], 2.0);
        let p50 = workload["totals"][0]["answered"]["get"]["latency"]["p50"]
            .as_f64()
            .unwrap();
        assert!((p50 - 10.0).abs() < 0.01, "{p50}");
        assert_eq!(workload["ratios"][0]["measure"], "requests/s");
    }

    #[test]
    fn latency_curve_is_limited_by_sample_count() {
        let mut histogram = Histogram::new(3).unwrap();
        (1..=1000).for_each(|n| histogram.record(n * 1000).unwrap());
        let latency = latency(&histogram);
        let actual = [latency.min, latency.p50, latency.p90, latency.max];
        for (time, expected) in actual.into_iter().zip([1.0, 500.0, 900.0, 1000.0]) {
            assert!((time / expected - 1.0).abs() < 0.001, "{actual:?}");
        }
        assert_eq!(latency.curve[0].0, 0.0);
        assert_eq!(latency.curve.last().unwrap().0, 1.0);
        assert_eq!(latency.curve.len(), 38);
        assert!(latency.curve.is_sorted());
    }
}
