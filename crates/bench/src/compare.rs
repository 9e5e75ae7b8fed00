//! Compares two targets that ran the same workload in alternating rounds.
//!
//! Background load on a machine varies over time. Each alternation measures both targets back to
//! back, so its ratio is meaningful on its own. The spread of those ratios shows how reliable the
//! ratio of the medians is.

use std::time::Duration;

use serde::Serialize;

use crate::tally::{RequestKind, Tally};

/// The results of one target in one round.
#[derive(Clone, Debug)]
pub struct Round {
    /// Index of the target.
    pub target: usize,
    /// Duration of the round.
    pub took: Duration,
    /// Request counts and latencies.
    pub tally: Tally,
}

/// A metric by which targets are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// Successful requests per second.
    Requests,
    /// Value bytes per second.
    Bytes,
    /// A latency quantile for one kind of request, in thousandths: 990 is p99.
    Latency(RequestKind, u16),
}

impl Measure {
    /// Returns all measures.
    pub fn all() -> Vec<Self> {
        let latencies = [RequestKind::Get, RequestKind::Set]
            .into_iter()
            .flat_map(|kind| [500, 990, 999].map(|part| Self::Latency(kind, part)));
        [Self::Requests, Self::Bytes]
            .into_iter()
            .chain(latencies)
            .collect()
    }

    /// Returns the name shown in reports.
    pub fn name(self) -> String {
        match self {
            Self::Requests => "requests/s".into(),
            Self::Bytes => "bytes/s".into(),
            Self::Latency(kind, part) => {
                let percent = f64::from(part) / 10.0;
                format!("{} p{percent} µs", kind.name())
            }
        }
    }

    /// Returns this measure's value in `round`, or `None` if there was nothing to measure.
    pub fn of(self, round: &Round) -> Option<f64> {
        let seconds = round.took.as_secs_f64();
        let value = match self {
            Self::Requests => round.tally.succeeded() as f64 / seconds,
            Self::Bytes => round.tally.bytes() as f64 / seconds,
            Self::Latency(kind, part) => {
                let latency = &round.tally.answered.get(&kind)?.latency;
                latency.value_at_quantile(f64::from(part) / 1000.0) as f64 / 1e3
            }
        };
        (value.is_finite() && value > 0.0).then_some(value)
    }

    /// Returns how many times better `ours` is than `other`.
    fn advantage(self, ours: f64, other: f64) -> f64 {
        match self {
            Self::Requests | Self::Bytes => ours / other,
            Self::Latency(..) => other / ours,
        }
    }
}

/// A comparison of the first target with the second by one measure.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Ratio {
    /// Name of the measure.
    pub measure: String,
    /// Median of the first target.
    pub first: f64,
    /// Median of the second target.
    pub second: f64,
    /// Ratio of the medians. Above 1, the first target is better.
    pub ratio: f64,
    /// Lowest ratio in any alternation.
    pub least: f64,
    /// Highest ratio in any alternation.
    pub most: f64,
    /// Number of alternations in which both targets could be measured.
    pub alternations: usize,
}

/// Compares targets 0 and 1 by every measure that both have. The nth round of each forms one
/// alternation.
pub fn compare(rounds: &[Round]) -> Vec<Ratio> {
    let of = |target: usize| rounds.iter().filter(move |round| round.target == target);
    let compare = |measure: Measure| {
        let pairs: Vec<_> = of(0)
            .zip(of(1))
            .filter_map(|(first, second)| Some((measure.of(first)?, measure.of(second)?)))
            .collect();
        let first = median(pairs.iter().map(|(first, _)| *first))?;
        let second = median(pairs.iter().map(|(_, second)| *second))?;
        let ratios = pairs
            .iter()
            .map(|(first, second)| measure.advantage(*first, *second));
        Some(Ratio {
            measure: measure.name(),
            first,
            second,
            ratio: measure.advantage(first, second),
            least: ratios.clone().fold(f64::INFINITY, f64::min),
            most: ratios.fold(0.0, f64::max),
            alternations: pairs.len(),
        })
    };
    Measure::all().into_iter().filter_map(compare).collect()
}

/// Returns the median. For an even count, that is the mean of the two middle values.
pub fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_unstable_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => None,
        length if length % 2 == 1 => Some(values[middle]),
        _ => Some(f64::midpoint(values[middle - 1], values[middle])),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::request::RequestOutcome;

    /// Returns a one-second round with `count` GETs of 1 KiB that took `micros` each.
    pub(crate) fn round(target: usize, count: u64, micros: u64) -> Round {
        let mut tally = Tally::default();
        (0..count).for_each(|_| tally.record(RequestOutcome::Hit(1024), micros * 1000));
        Round {
            target,
            took: Duration::from_secs(1),
            tally,
        }
    }

    fn ratio(ratios: &[Ratio], measure: &str) -> Ratio {
        ratios
            .iter()
            .find(|ratio| ratio.measure == measure)
            .unwrap()
            .clone()
    }

    #[test]
    fn ratio_uses_medians_and_spread_uses_alternations() {
        let rounds = [
            round(0, 100, 10),
            round(1, 50, 20),
            round(1, 100, 40),
            round(0, 300, 20),
            round(0, 200, 30),
            round(1, 400, 30),
        ];
        let ratios = compare(&rounds);
        let requests = ratio(&ratios, "requests/s");
        assert_eq!((requests.first, requests.second), (200.0, 100.0));
        assert_eq!(
            (requests.ratio, requests.least, requests.most),
            (2.0, 0.5, 3.0)
        );
        assert_eq!(requests.alternations, 3);
        let latency = ratio(&ratios, "get p50 µs");
        assert!((latency.ratio - 1.5).abs() < 0.01, "{latency:?}");
        assert!((latency.least - 1.0).abs() < 0.01 && (latency.most - 2.0).abs() < 0.01);
        assert!(ratios.iter().all(|ratio| !ratio.measure.starts_with("set")));
    }

    #[test]
    fn empty_rounds_are_not_compared() {
        let rounds = [
            round(0, 0, 1),
            round(1, 10, 1),
            round(0, 10, 1),
            round(1, 10, 1),
        ];
        assert_eq!(ratio(&compare(&rounds), "requests/s").alternations, 1);
        assert_eq!(compare(&rounds[..2]), []);
        assert_eq!(compare(&[]), []);
    }

    #[test]
    fn median_of_odd_and_even_counts() {
        assert_eq!(median([]), None);
        assert_eq!(median([3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median([4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }
}
