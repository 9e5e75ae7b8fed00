//! Counters of origin traffic.

use std::time::Duration;

use infinicache_daemon::{
    metrics::{ByReason, ByResult, counters_by_reason, counters_by_result, wait_histogram},
    register_metrics,
};
use prometheus_client::{
    metrics::{counter::Counter, family::Family, histogram::Histogram},
    registry::Registry,
};

use crate::error::OriginError;

const RESULTS: [&str; 3] = ["ok", "absent", "error"];
const REASONS: [&str; 4] = ["denied", "throttled", "unavailable", "invalid"];

/// The counters of all origins of a process. Clones share them.
#[derive(Clone, Debug)]
pub struct OriginMetrics {
    requests: Family<ByResult, Counter>,
    errors: Family<ByReason, Counter>,
    read: Counter,
    latency: Histogram,
}

impl Default for OriginMetrics {
    fn default() -> Self {
        Self {
            requests: counters_by_result(&RESULTS),
            errors: counters_by_reason(&REASONS),
            read: Counter::default(),
            latency: wait_histogram(),
        }
    }
}

impl OriginMetrics {
    /// Registers the metrics in `registry`.
    pub fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            requests: "origin_requests", "Requests to origins";
            errors: "origin_errors", "Operations on origins that failed after any retries";
            read: "origin_read" in Bytes, "Bytes read from origins";
            latency: "origin_latency" in Seconds, "Time from a request to an origin until its response begins or it fails";
        }
    }

    /// Counts a request whose result is `ok`, `absent` or `error`.
    pub(crate) fn record_request(&self, result: &'static str) {
        self.requests.get_or_create(&ByResult { result }).inc();
    }

    /// Records how long a request has waited for its response or its failure.
    pub(crate) fn record_latency(&self, latency: Duration) {
        self.latency.observe(latency.as_secs_f64());
    }

    /// Counts received bytes.
    pub(crate) fn record_bytes(&self, bytes: usize) {
        self.read.inc_by(bytes as u64);
    }

    pub(crate) fn record_error(&self, error: &OriginError) {
        let reason = match error {
            OriginError::NotFound | OriginError::Changed => return,
            OriginError::Denied(_) => "denied",
            OriginError::Throttled(_) => "throttled",
            OriginError::Unavailable(_) => "unavailable",
            OriginError::InvalidResponse(_) | OriginError::InvalidConfig(_) => "invalid",
        };
        self.errors.get_or_create(&ByReason { reason }).inc();
    }
}
