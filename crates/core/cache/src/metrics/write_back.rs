//! Metrics of each write-back bucket.

use std::{collections::BTreeMap, sync::atomic::AtomicU64};

use infinicache_daemon::register_metrics;
use infinicache_wire::write_back::{BacklogReport, ThroughReason};
use parking_lot::Mutex;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

type Labels = [(&'static str, String); 1];
type Gauges = Family<Labels, Gauge<u64, AtomicU64>>;

/// The metric families.
#[derive(Debug, Default)]
pub(crate) struct WriteBackMetrics {
    bytes: Gauges,
    objects: Gauges,
    age: Gauges,
    limit: Gauges,
    failing: Gauges,
    lost: Gauges,
    held: Gauges,
    flushed: Family<Labels, Counter>,
    writes: Family<[(&'static str, String); 2], Counter>,
    /// The fields about writes in each bucket's report.
    reports: Mutex<BTreeMap<String, BacklogReport>>,
}

impl WriteBackMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            bytes: "write_back_backlog" in Bytes, "Size of a bucket's unflushed writes";
            objects: "write_back_backlog_objects", "Unflushed writes and deletes";
            age: "write_back_backlog_age" in Seconds, "Age of the oldest of them";
            limit: "write_back_limit" in Bytes, "Bound on the backlog";
            failing: "write_back_failing", "1 while the flush fails";
            lost: "write_back_lost_objects", "Lost unflushed writes about which no operator has decided";
            held: "write_back_held_objects", "Later writes that wait for that decision";
            flushed: "write_back_flushed" in Bytes, "Size of the objects that were flushed";
            writes: "write_back_writes", "Writes by mode: back, or the reason for going through";
        }
    }

    /// Counts a write, which goes through if there is a `reason`.
    pub(crate) fn count_write(&self, bucket: &str, reason: Option<ThroughReason>) {
        let mode = reason.map_or("back", ThroughReason::as_str);
        self.writes
            .get_or_create(&[("bucket", bucket.into()), ("mode", mode.into())])
            .inc();
        let mut reports = self.reports.lock();
        let report = reports.entry(bucket.into()).or_default();
        if reason.is_some() {
            report.written_through += 1;
            report.through_reason = Some(mode.into());
        } else {
            report.written_back += 1;
        }
    }

    pub(crate) fn count_flushed(&self, bucket: &str, bytes: u64) {
        self.flushed.get_or_create(&labels(bucket)).inc_by(bytes);
    }

    /// Returns a report that has only the name and the counters.
    pub(crate) fn counters(&self, bucket: &str) -> BacklogReport {
        BacklogReport {
            bucket: bucket.into(),
            flushed_bytes: self.flushed.get_or_create(&labels(bucket)).get(),
            ..self.reports.lock().get(bucket).cloned().unwrap_or_default()
        }
    }

    /// Updates the gauges of one bucket.
    pub(crate) fn refresh(&self, report: &BacklogReport) {
        for (gauges, value) in [
            (&self.bytes, report.bytes),
            (&self.objects, report.objects),
            (&self.age, report.age_seconds),
            (&self.limit, report.limit_bytes),
            (&self.failing, report.failure.is_some().into()),
            (&self.lost, report.lost_objects),
            (&self.held, report.held_objects),
        ] {
            gauges.get_or_create(&labels(&report.bucket)).set(value);
        }
    }
}

fn labels(bucket: &str) -> Labels {
    [("bucket", bucket.into())]
}
