//! Common label sets and histogram buckets, and registration of metrics from a table.

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{
        counter::Counter,
        family::Family,
        histogram::{Histogram, exponential_buckets},
    },
};

/// The label `reason`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByReason {
    /// The label's value.
    pub reason: &'static str,
}

/// The label `result`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByResult {
    /// The label's value.
    pub result: &'static str,
}

/// Returns counters that are exported as 0 before their first event. A rate needs two samples, so
/// it would otherwise miss that event.
pub fn counters_by_reason(reasons: &[&'static str]) -> Family<ByReason, Counter> {
    let family = Family::default();
    for reason in reasons {
        drop(family.get_or_create(&ByReason { reason }));
    }
    family
}

/// Returns counters for the label `result` that are exported as 0 before their first event.
pub fn counters_by_result(results: &[&'static str]) -> Family<ByResult, Counter> {
    let family = Family::default();
    for result in results {
        drop(family.get_or_create(&ByResult { result }));
    }
    family
}

/// Returns a histogram for durations from 0.1 ms to 13 s.
pub fn seconds_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.000_1, 2.0, 18))
}

/// Returns a histogram for waits that may include an origin, from 1 ms to 9 minutes.
pub fn wait_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 20))
}

/// Registers fields of `$owner` in a `prometheus_client` registry.
///
/// Each row is `field: "name", "help";`, or `field: "name" in Unit, "help";` to append a unit to
/// the name.
#[macro_export]
macro_rules! register_metrics {
    (@row $registry:expr, $metric:expr, $name:literal, $help:literal) => {
        $registry.register($name, $help, $metric)
    };
    (@row $registry:expr, $metric:expr, $name:literal, $help:literal, $unit:ident) => {
        $registry.register_with_unit($name, $help, ::prometheus_client::registry::Unit::$unit, $metric)
    };
    ($registry:expr, $owner:expr; $($field:ident: $name:literal $(in $unit:ident)?, $help:literal;)*) => {
        $($crate::register_metrics!(@row $registry, $owner.$field.clone(), $name, $help $(, $unit)?);)*
    };
}
