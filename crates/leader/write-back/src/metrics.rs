//! Metrics of each write-back bucket.

use std::{
    collections::BTreeMap,
    sync::atomic::AtomicU64,
    time::{Duration, Instant},
};

use infinicache_daemon::register_metrics;
use infinicache_host::clock;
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
    endangered: Gauges,
    flushed: Family<Labels, Counter>,
    writes: Family<[(&'static str, String); 2], Counter>,
    counts: Mutex<BTreeMap<String, WriteCounts>>,
}

/// The writes of one bucket.
#[derive(Clone, Copy, Debug, Default)]
struct WriteCounts {
    back: u64,
    through: u64,
    last_through: Option<(ThroughReason, Instant)>,
    exposure: Exposure,
}

/// The promised protection that a bucket lacks, as of the last survey.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Exposure {
    /// The number of acknowledged writes that lack some of it.
    pub(crate) endangered: u64,
    /// True if any of them lacks parity.
    pub(crate) lacks_parity: bool,
    /// True if a new write would not survive a host.
    pub(crate) lacks_hosts: bool,
}

impl Exposure {
    /// Returns what the endangered writes lack, if there are any.
    pub(crate) fn reason(self) -> Option<ThroughReason> {
        match self.endangered {
            0 => None,
            _ if self.lacks_parity => Some(ThroughReason::Parity),
            _ => Some(ThroughReason::Hosts),
        }
    }
}

/// How long a report has the reason of the last write that went through.
const REASON_LIFETIME: Duration = Duration::from_secs(3600);

impl WriteBackMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            bytes: "write_back_backlog" in Bytes, "Size of a bucket's unflushed writes";
            objects: "write_back_backlog_objects", "Unflushed writes and deletes";
            age: "write_back_backlog_age" in Seconds, "Age of the oldest of them";
            limit: "write_back_limit" in Bytes, "Bound on the backlog";
            failing: "write_back_failing", "1 while the flush fails";
            lost: "write_back_lost_objects", "Lost unflushed writes about which no operator has decided";
            held: "write_back_held_objects", "Later writes that wait for that decision";
            endangered: "write_back_endangered_objects", "Unflushed writes that have lost full parity, or no longer survive a host";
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
        let mut all = self.counts.lock();
        let counts = all.entry(bucket.into()).or_default();
        if let Some(reason) = reason {
            counts.through += 1;
            counts.last_through = Some((reason, clock::now()));
        } else {
            counts.back += 1;
        }
    }

    pub(crate) fn count_flushed(&self, bucket: &str, bytes: u64) {
        self.flushed.get_or_create(&labels(bucket)).inc_by(bytes);
    }

    /// Records the result of a survey, and returns the previous one.
    pub(crate) fn replace_exposure(&self, bucket: &str, exposure: Exposure) -> Exposure {
        let mut all = self.counts.lock();
        std::mem::replace(
            &mut all.entry(bucket.into()).or_default().exposure,
            exposure,
        )
    }

    /// Returns a report that has only the name, the counters and the exposure.
    pub(crate) fn counters(&self, bucket: &str) -> BacklogReport {
        let counts = self.counts.lock().get(bucket).copied().unwrap_or_default();
        let recent = counts
            .last_through
            .filter(|(_, at)| clock::now() < *at + REASON_LIFETIME);
        BacklogReport {
            bucket: bucket.into(),
            written_back: counts.back,
            written_through: counts.through,
            through_reason: recent.map(|(reason, _)| reason.as_str().into()),
            flushed_bytes: self.flushed.get_or_create(&labels(bucket)).get(),
            endangered_objects: counts.exposure.endangered,
            endangered_reason: counts
                .exposure
                .reason()
                .map(|reason| reason.as_str().into()),
            lacks_hosts: counts.exposure.lacks_hosts,
            ..BacklogReport::default()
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
            (&self.endangered, report.endangered_objects),
        ] {
            gauges.get_or_create(&labels(&report.bucket)).set(value);
        }
    }
}

fn labels(bucket: &str) -> Labels {
    [("bucket", bucket.into())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reason_outlasts_later_writes_but_not_an_hour() {
        let metrics = WriteBackMetrics::default();
        metrics.count_write("ckpt", Some(ThroughReason::Hosts));
        metrics.count_write("ckpt", None);
        assert_eq!(metrics.counters("ckpt").through_reason.unwrap(), "hosts");
        tokio::time::advance(REASON_LIFETIME).await;
        let report = metrics.counters("ckpt");
        assert_eq!((report.written_through, report.through_reason), (1, None));
    }
}
