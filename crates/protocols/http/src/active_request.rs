//! Follows a request to the end of its response, for the metrics and the access log.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use http::{HeaderValue, Method, StatusCode, header};
use infinicache_host::clock;
use prometheus_client::metrics::{counter::Counter, gauge::Gauge};
use tracing::{Level, enabled, trace};

use crate::metrics::{HttpMetrics, ReadHistograms};

/// The target of the access log. Its level is `trace`, like that of other lines with keys.
const ACCESS: &str = "infinicache_access";

/// A request that counts as in progress until this is dropped.
pub(crate) struct ActiveRequest {
    active: Gauge,
    all_sent: Counter,
    histograms: Arc<ReadHistograms>,
    began: Instant,
    is_get: bool,
    /// True once the response is known to have an object or a file, and not a listing or an error.
    has_content: bool,
    first_byte: Option<Duration>,
    sent: u64,
    /// `None` unless the access log is on.
    entry: Option<Box<AccessEntry>>,
}

/// The parts of a request that the access log shows. The query and the other headers can have credentials.
struct AccessEntry {
    peer: SocketAddr,
    method: Method,
    path: String,
    range: Option<HeaderValue>,
    /// `None` if the client has left before the response.
    status: Option<StatusCode>,
}

impl ActiveRequest {
    pub(crate) fn begin<Body>(
        metrics: &HttpMetrics,
        request: &http::Request<Body>,
        peer: SocketAddr,
    ) -> Self {
        metrics.started.inc();
        metrics.active.inc();
        let entry = || AccessEntry {
            peer,
            method: request.method().clone(),
            path: request.uri().path().to_owned(),
            range: request.headers().get(header::RANGE).cloned(),
            status: None,
        };
        Self {
            active: metrics.active.clone(),
            all_sent: metrics.sent.clone(),
            histograms: metrics.reads.clone(),
            began: clock::now(),
            is_get: request.method() == Method::GET,
            has_content: false,
            first_byte: None,
            sent: 0,
            entry: enabled!(target: ACCESS, Level::TRACE).then(|| Box::new(entry())),
        }
    }

    pub(crate) fn record_response<Body>(&mut self, response: &http::Response<Body>) {
        self.has_content = self.is_get
            && response.status().is_success()
            && response.headers().contains_key(header::ETAG);
        if let Some(entry) = &mut self.entry {
            entry.status = Some(response.status());
        }
    }

    pub(crate) fn record_sent(&mut self, bytes: usize) {
        self.all_sent.inc_by(bytes as u64);
        self.sent += bytes as u64;
        if self.first_byte.is_none() {
            let waited = *self.first_byte.insert(clock::now() - self.began);
            if self.has_content {
                self.histograms.first_byte.observe(waited.as_secs_f64());
            }
        }
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.active.dec();
        let time = || clock::now() - self.began;
        // A canceled response counts too: clients give up on the slowest ones.
        if self.has_content {
            self.histograms.observe_rate(self.sent, time());
        }
        if let Some(entry) = &self.entry {
            trace!(
                target: ACCESS,
                event = "access",
                peer = %entry.peer,
                method = %entry.method,
                path = entry.path,
                range = entry.range.as_ref().and_then(|range| range.to_str().ok()),
                status = entry.status.map(|status| status.as_u16()),
                bytes = self.sent,
                first_byte_seconds = self.first_byte.map(|time| time.as_secs_f64()),
                seconds = time().as_secs_f64(),
                "request has ended"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use infinicache_daemon::exposition;
    use prometheus_client::registry::Registry;

    use super::*;

    #[test]
    fn only_reads_of_content_are_timed() {
        let metrics = HttpMetrics::default();
        for (method, status, header, bytes) in [
            ("GET", 200, "etag", 100),
            ("GET", 206, "etag", 1 << 20),
            ("GET", 200, "content-type", 1 << 20),
            ("GET", 412, "etag", 1 << 20),
            ("POST", 200, "etag", 1 << 20),
        ] {
            let request = http::Request::builder().method(method).body(()).unwrap();
            let response = http::Response::builder().status(status).header(header, "a");
            let mut active = ActiveRequest::begin(&metrics, &request, ([127, 0, 0, 1], 1).into());
            active.record_response(&response.body(()).unwrap());
            active.record_sent(bytes / 2);
            active.record_sent(bytes / 2);
        }
        let mut registry = Registry::default();
        metrics.register(&mut registry);
        let text = exposition::text(&registry);
        for line in [
            "first_byte_seconds_count 2",
            "read_rate_bytes_per_second_count 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{text}");
        }
        assert_eq!(metrics.activity(), (5, false));
    }
}
