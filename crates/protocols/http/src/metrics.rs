//! The counters of one HTTP server.

use std::{sync::Arc, time::Duration};

use http::{Method, StatusCode};
use infinicache_daemon::{metrics::wait_histogram, register_metrics};
use infinicache_wire::read_sources::DirectRead;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};

/// The smallest read whose rate counts. The time of a smaller one is nearly all latency.
const MIN_RATE_BYTES: u64 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByOutcome {
    method: &'static str,
    status: u16,
}

/// The extension of a response that answers several requests, each of which is counted too.
#[derive(Clone, Debug)]
pub struct BatchStatuses {
    /// The method of those requests.
    pub method: Method,
    /// The status of each.
    pub statuses: Vec<StatusCode>,
}

/// The counters of one HTTP server. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct HttpMetrics {
    requests: Family<ByOutcome, Counter>,
    pub(crate) started: Counter,
    pub(crate) active: Gauge,
    pub(crate) sent: Counter,
    pub(crate) reads: Arc<ReadHistograms>,
    /// The reads from the nodes, as their clients report them.
    direct_reads: Arc<ReadHistograms>,
    pub(crate) received: Counter,
    pub(crate) connections: Gauge,
    pub(crate) rejected: Counter,
}

/// The timing of successful reads of objects and files.
#[derive(Debug)]
pub(crate) struct ReadHistograms {
    pub(crate) first_byte: Histogram,
    rate: Histogram,
}

impl ReadHistograms {
    /// Records the rate of a read that has taken `time` for `bytes`, unless it is small.
    pub(crate) fn observe_rate(&self, bytes: u64, time: Duration) {
        if bytes >= MIN_RATE_BYTES {
            self.rate
                .observe(bytes as f64 / time.as_secs_f64().max(1e-6));
        }
    }
}

impl Default for ReadHistograms {
    fn default() -> Self {
        Self {
            first_byte: wait_histogram(),
            // From 1 MB/s to 16 GB/s.
            rate: Histogram::new(exponential_buckets(1e6, 2.0, 15)),
        }
    }
}

impl HttpMetrics {
    /// Registers the metrics in `registry`, whose prefix should name the server.
    pub fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            requests: "requests", "HTTP requests by method and status";
            active: "active_requests", "HTTP requests in progress";
            sent: "sent" in Bytes, "Bytes of response bodies";
            received: "received" in Bytes, "Bytes of request bodies";
            connections: "connections", "Open HTTP connections";
            rejected: "rejected_connections", "Connections rejected because of the limit";
        }
        register_metrics! { registry, self.reads;
            first_byte: "first_byte" in Seconds, "Time from a request for content to its first byte, or to its location on the nodes";
            rate: "read_rate_bytes_per_second", "Rate of each response with at least 1 MiB of content, from its request to its end";
        }
        register_metrics! { registry, self.direct_reads;
            first_byte: "direct_first_byte" in Seconds, "Time from the start of a client's read to the first reply of a node";
            rate: "direct_read_rate_bytes_per_second", "Rate at which a client has read one file from the nodes, for each few seconds";
        }
    }

    /// Returns the number of requests that have started, and whether any is in progress.
    pub fn activity(&self) -> (u64, bool) {
        (self.started.get(), self.active.get() > 0)
    }

    pub(crate) fn record_direct_read(&self, read: &DirectRead) {
        let histograms = &self.direct_reads;
        histograms.first_byte.observe(read.first_byte.as_secs_f64());
        histograms.observe_rate(read.bytes.total(), read.time);
    }

    pub(crate) fn record(&self, method: &Method, status: StatusCode) {
        let known = ["GET", "HEAD", "PUT", "POST", "DELETE"];
        let method = known.into_iter().find(|it| *it == method.as_str());
        let labels = ByOutcome {
            method: method.unwrap_or("other"),
            status: status.as_u16(),
        };
        self.requests.get_or_create(&labels).inc();
    }
}
