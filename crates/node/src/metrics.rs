//! The node's counters, reported both in ping replies and by `GET /metrics`.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use infinicache_daemon::{exposition, memory::resident_bytes};
use infinicache_wire::message::NodeReport;
use prometheus_client::{
    metrics::{
        counter::{ConstCounter, Counter},
        gauge::ConstGauge,
    },
    registry::{Registry, Unit},
};

use crate::deprecated;

/// The node's monotonic counters.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) puts: Counter,
    pub(crate) gets: Counter,
    pub(crate) not_found: Counter,
    pub(crate) full: Counter,
    pub(crate) disk_errors: Counter,
    pub(crate) abandoned: Counter,
    pub(crate) bytes_in: Counter,
    pub(crate) bytes_out: Counter,
    pub(crate) wakes: Counter,
    pub(crate) refused_wakes: Counter,
    pub(crate) ended_sessions: Counter,
    pub(crate) links: Counter,
    pub(crate) lost_links: Counter,
    pub(crate) redials: Counter,
    pub(crate) refused_peers: Counter,
}

impl Counters {
    /// Renders the counters, and the gauges in `report`, in the Prometheus text format.
    pub(crate) fn render(&self, report: &NodeReport) -> String {
        let mut registry = Registry::with_prefix("infinicache_node");
        for (name, help, bytes) in [
            ("capacity", "Capacity of the node", report.capacity_bytes),
            ("used", "Space used by all chunks", report.used_bytes),
            (
                "pending",
                "Space used by chunks that are being written",
                report.pending_bytes,
            ),
            (
                "dead",
                "Space used by chunks that are deleted but not yet freed",
                report.dead_bytes,
            ),
            (
                "spare",
                "Memory of deleted chunks that is kept for the next writes",
                report.spare_bytes,
            ),
            (
                "resident",
                "Resident memory of the process",
                report.resident_bytes,
            ),
        ] {
            registry.register_with_unit(name, help, Unit::Bytes, gauge(bytes));
        }
        registry.register("chunks", "Complete chunks", gauge(report.chunks));
        for (name, help, counter) in [
            ("puts", "Units stored", &self.puts),
            ("gets", "Units served", &self.gets),
            (
                "not_found",
                "Units requested but not found",
                &self.not_found,
            ),
            (
                "full",
                "Units rejected because the node was full",
                &self.full,
            ),
            (
                "disk_errors",
                "Failed disk reads and writes of units",
                &self.disk_errors,
            ),
            (
                "abandoned_chunks",
                "Partially written chunks dropped after the pending timeout",
                &self.abandoned,
            ),
            (
                "received_bytes",
                "Bytes of unit data received",
                &self.bytes_in,
            ),
            ("sent_bytes", "Bytes of unit data sent", &self.bytes_out),
            ("accepted_wakes", "Wakes accepted", &self.wakes),
            ("refused_wakes", "Wakes rejected", &self.refused_wakes),
            ("ended_sessions", "Sessions ended", &self.ended_sessions),
            (
                "established_links",
                "Connections established to a proxy",
                &self.links,
            ),
            (
                "lost_links",
                "Proxy connections lost, excluding those replaced by a newer one",
                &self.lost_links,
            ),
            (
                "redial_attempts",
                "Attempts to reconnect to a proxy after a failure",
                &self.redials,
            ),
            (
                "refused_peers",
                "Direct connections rejected",
                &self.refused_peers,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }
        for (name, time) in [("read", report.disk_reads), ("write", report.disk_writes)] {
            let count = ConstCounter::new(time.operations);
            registry.register(format!("disk_{name}s"), format!("Disk {name}s"), count);
            let help = format!("Total duration of disk {name}s");
            let seconds = ConstCounter::new(time.seconds());
            registry.register_with_unit(format!("disk_{name}"), help, Unit::Seconds, seconds);
        }
        deprecated::METRICS.add_to(&exposition::text(&registry))
    }
}

fn gauge(value: u64) -> ConstGauge<i64> {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))
}

/// The resident memory of this process, cached for one second.
#[derive(Debug, Default)]
pub(crate) struct Resident(Mutex<Option<(Instant, u64)>>);

impl Resident {
    pub(crate) fn bytes(&self, now: Instant) -> u64 {
        const MAX_AGE: Duration = Duration::from_secs(1);
        let mut last = self.0.lock().expect("resident memory lock is poisoned");
        match *last {
            Some((at, bytes)) if now.saturating_duration_since(at) < MAX_AGE => bytes,
            _ => last.insert((now, resident_bytes())).1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_names_have_prefix_and_unit() {
        let counters = Counters::default();
        counters.puts.inc();
        let report = NodeReport {
            used_bytes: 7,
            ..NodeReport::default()
        };
        let text = counters.render(&report);
        assert!(text.contains("infinicache_node_puts_total 1\n"), "{text}");
        assert!(text.contains("infinicache_node_used_bytes 7\n"), "{text}");
        assert!(text.contains("infinicache_node_chunks 0\n"), "{text}");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn resident_memory_is_cached() {
        let resident = Resident::default();
        let now = Instant::now();
        let bytes = resident.bytes(now);
        assert!(bytes > 0);
        let _more = vec![1u8; 8 << 20];
        assert_eq!(resident.bytes(now), bytes);
    }
}
