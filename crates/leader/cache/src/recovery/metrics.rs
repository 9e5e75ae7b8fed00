//! Metrics of a new leader's recovery.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use infinicache_daemon::register_metrics;
use prometheus_client::{metrics::gauge::Gauge, registry::Registry};

/// The result of a recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recovered {
    /// Readable objects.
    pub(crate) objects: usize,
    /// Readable objects that are missing chunks.
    pub(crate) degraded: usize,
    /// Keys with some chunks, but too few of any value.
    pub(crate) lost: usize,
}

/// The gauges of this leader's recovery.
#[derive(Debug, Default)]
pub(crate) struct RecoveryMetrics {
    duration: Gauge<f64, AtomicU64>,
    recovered: Gauge,
    lost: Gauge,
    without_quorum: Gauge,
    restarted_empty: AtomicBool,
}

impl RecoveryMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            duration: "recovery_duration" in Seconds, "Time from this leader's start until it could serve";
            recovered: "recovered_objects", "Objects that this leader found on its nodes";
            lost: "unrecoverable_objects", "Values that this leader found lost when it took over";
            without_quorum: "recovery_without_quorum", "1 if too few members replied during recovery to trust their data";
        }
    }

    pub(crate) fn without_quorum(&self) {
        self.without_quorum.set(1);
    }

    pub(crate) fn recovered(&self, recovered: Recovered, elapsed: Duration) {
        self.duration.set(elapsed.as_secs_f64());
        self.recovered.set(recovered.objects as i64);
    }

    pub(crate) fn lost_in_takeover(&self, lost: u64, restarted_empty: bool) {
        self.lost.set(lost as i64);
        self.restarted_empty.store(restarted_empty, Relaxed);
        if restarted_empty {
            self.without_quorum();
        }
    }

    /// Returns whether this leader discarded the contents of the nodes.
    pub(crate) fn has_restarted_empty(&self) -> bool {
        self.restarted_empty.load(Relaxed)
    }
}
