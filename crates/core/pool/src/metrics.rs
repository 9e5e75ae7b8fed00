//! Metrics of wakes, nodes and the membership view.

use std::time::Duration;

use infinicache_daemon::{
    metrics::{ByReason, ByResult, counters_by_reason, counters_by_result, seconds_histogram},
    register_metrics,
};
use infinicache_wire::{ByeReason, control::WakeFailure};
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};

/// A snapshot of the membership view.
#[derive(Clone, Copy, Debug)]
pub struct ViewSummary {
    /// The number of members.
    pub members: usize,
    /// The number of changes that were stored by less than a quorum.
    pub(crate) unsafe_changes: u64,
    /// True if no change is waiting for a quorum.
    pub(crate) is_stable: bool,
}

/// The pool's metrics.
#[derive(Debug)]
pub(crate) struct Metrics {
    wakes: Family<ByResult, Counter>,
    wake_failures: Family<ByReason, Counter>,
    wake_duration: Histogram,
    preflights: Family<ByResult, Counter>,
    byes: Family<ByReason, Counter>,
    watch_failures: Family<ByReason, Counter>,
    joined: Counter,
    suspected: Counter,
    left: Counter,
    lost: Counter,
    removed: Counter,
    fenced: Counter,
    incompatible: Counter,
    members: Gauge,
    pending: Gauge,
    unsafe_view_changes: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        let watch_failures = ["forbidden", "gone", "refused", "unreachable", "malformed"];
        Self {
            wakes: counters_by_result(&["woken", "kept_awake", "resumed", "failed"]),
            wake_failures: counters_by_reason(&WakeFailure::ALL.map(WakeFailure::as_str)),
            wake_duration: seconds_histogram(),
            preflights: counters_by_result(&["sent", "answered", "late", "rewoken"]),
            byes: counters_by_reason(&["session_over", "terminated", "other"]),
            watch_failures: counters_by_reason(&watch_failures),
            joined: Counter::default(),
            suspected: Counter::default(),
            left: Counter::default(),
            lost: Counter::default(),
            removed: Counter::default(),
            fenced: Counter::default(),
            incompatible: Counter::default(),
            members: Gauge::default(),
            pending: Gauge::default(),
            unsafe_view_changes: Gauge::default(),
        }
    }
}

impl Metrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            wakes: "wakes", "Wake requests sent, by result";
            wake_failures: "wake_failures", "Failed wake requests, by reason";
            wake_duration: "wake_duration" in Seconds, "Time until a node replied to a wake request";
            preflights: "preflights", "Liveness checks of nodes before their use, by result";
            byes: "node_byes", "Sessions ended by nodes, by reason";
            watch_failures: "watch_failures", "Kubernetes watches that failed or could not start";
            joined: "nodes_joined", "Node instances that joined the pool";
            suspected: "nodes_suspected", "Times that an unresponsive instance was suspected of being lost";
            left: "nodes_left", "Empty instances that left the pool";
            lost: "nodes_lost", "Instances that were lost";
            removed: "members_removed", "Members removed from the view for being unresponsive";
            fenced: "nodes_fenced", "Nodes rejected because they follow a newer leader";
            incompatible: "nodes_incompatible", "Nodes rejected for an unsupported protocol version";
            members: "view_members", "Members in the membership view";
            pending: "view_change_pending", "1 while a membership change is waiting for a quorum";
            unsafe_view_changes: "unsafe_view_changes", "Membership changes made without a quorum because too few members were left";
        }
    }

    /// Sets the gauges of the membership view.
    pub(crate) fn set_view(&self, view: ViewSummary) {
        self.members.set(view.members as i64);
        self.pending.set(i64::from(!view.is_stable));
        self.unsafe_view_changes.set(view.unsafe_changes as i64);
    }

    /// Records the duration of a wake request, whether it succeeded or failed.
    pub(crate) fn record_wake_duration(&self, elapsed: Duration) {
        self.wake_duration.observe(elapsed.as_secs_f64());
    }

    /// Counts a wake by result: `woken`, `kept_awake`, `resumed` or `failed`.
    pub(crate) fn wake(&self, result: &'static str) {
        self.wakes.get_or_create(&ByResult { result }).inc();
    }

    pub(crate) fn wake_failed(&self, failure: WakeFailure) {
        self.wake("failed");
        let reason = failure.as_str();
        self.wake_failures.get_or_create(&ByReason { reason }).inc();
    }

    /// Counts a Kubernetes watch that failed.
    pub(crate) fn watch_failed(&self, reason: &'static str) {
        self.watch_failures
            .get_or_create(&ByReason { reason })
            .inc();
    }

    /// Counts a preflight by result: `sent`, `answered`, `late` or `rewoken`.
    pub(crate) fn preflight(&self, result: &'static str) {
        self.preflights.get_or_create(&ByResult { result }).inc();
    }

    pub(crate) fn goodbye(&self, reason: &ByeReason) {
        let reason = match reason {
            ByeReason::SessionOver => "session_over",
            ByeReason::Terminated => "terminated",
            // Nodes must not be able to create label values.
            ByeReason::Busy | ByeReason::Other(_) => "other",
        };
        self.byes.get_or_create(&ByReason { reason }).inc();
    }

    pub(crate) fn node_joined(&self) {
        self.joined.inc();
    }

    /// Counts a suspicion of an unresponsive instance.
    pub(crate) fn node_suspected(&self) {
        self.suspected.inc();
    }

    /// Counts an instance as having left if `is_planned`, and as lost otherwise.
    pub(crate) fn node_gone(&self, is_planned: bool) {
        if is_planned {
            self.left.inc();
        } else {
            self.lost.inc();
        }
    }

    pub(crate) fn member_removed(&self) {
        self.removed.inc();
    }

    pub(crate) fn node_fenced(&self) {
        self.fenced.inc();
    }

    pub(crate) fn node_incompatible(&self) {
        self.incompatible.inc();
    }
}
