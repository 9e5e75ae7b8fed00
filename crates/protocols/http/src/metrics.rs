//! The counters of one HTTP server.

use http::{Method, StatusCode};
use infinicache_daemon::register_metrics;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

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
    started: Counter,
    active: Gauge,
    sent: Counter,
    pub(crate) received: Counter,
    pub(crate) connections: Gauge,
    pub(crate) rejected: Counter,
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
    }

    /// Returns the number of requests that have started, and whether any is in progress.
    pub fn activity(&self) -> (u64, bool) {
        (self.started.get(), self.active.get() > 0)
    }

    pub(crate) fn begin(&self) -> ActiveRequest {
        self.started.inc();
        self.active.inc();
        ActiveRequest {
            active: self.active.clone(),
            sent: self.sent.clone(),
        }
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

/// A request that counts as in progress until this is dropped.
pub(crate) struct ActiveRequest {
    active: Gauge,
    sent: Counter,
}

impl ActiveRequest {
    pub(crate) fn record_sent(&self, bytes: usize) {
        self.sent.inc_by(bytes as u64);
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.active.dec();
    }
}
