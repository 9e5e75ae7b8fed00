//! Metrics of membership: which instances are members, which run leads, what it recovered.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::{Registry, Unit},
};

/// What a run found when it began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recovered {
    /// Objects that can be read.
    pub(crate) objects: usize,
    /// Of those, how many lack chunks.
    pub(crate) degraded: usize,
    /// Keys of which something was found, but not enough of any value.
    pub(crate) lost: usize,
}

/// The view as it is now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ViewFigures {
    /// Members whose chunks count.
    pub(crate) members: usize,
    /// Changes that fewer than a quorum have stored.
    pub(crate) unsafe_changes: u64,
    /// Whether no change waits for a quorum.
    pub(crate) is_stable: bool,
}

/// The counters of membership.
#[derive(Debug, Default)]
pub(crate) struct MembershipMetrics {
    removed: Counter,
    fenced: Counter,
    incompatible: Counter,
    pub(super) members: Gauge,
    pending: Gauge,
    pub(super) unsafe_view_changes: Gauge,
    pub(super) is_leader: Gauge,
    pub(super) tombstone: Gauge,
    recovery: Gauge<f64, AtomicU64>,
    recovered: Gauge,
    lost: Gauge,
    without_quorum: Gauge,
    restarted_empty: AtomicBool,
}

impl MembershipMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Members removed because they did not answer";
        registry.register("members_removed", help, self.removed.clone());
        let help = "Nodes refused because they follow a later run of the proxy";
        registry.register("nodes_fenced", help, self.fenced.clone());
        let help = "Nodes refused because they speak no protocol that this proxy does";
        registry.register("nodes_incompatible", help, self.incompatible.clone());
        let help = "Members whose chunks count";
        registry.register("view_members", help, self.members.clone());
        let help = "Whether a change of the view waits for a quorum to store it";
        registry.register("view_change_pending", help, self.pending.clone());
        let help = "Changes of the view that fewer than a quorum stored, as no more were left";
        registry.register(
            "unsafe_view_changes",
            help,
            self.unsafe_view_changes.clone(),
        );
        let help = "Whether the proxy knows what there is and may answer";
        registry.register("leader", help, self.is_leader.clone());
        let help = "Removed objects that are not gone from enough members yet";
        registry.register("tombstones", help, self.tombstone.clone());
        let help = "Time from the start of this run until it could answer";
        registry.register_with_unit(
            "recovery_duration",
            help,
            Unit::Seconds,
            self.recovery.clone(),
        );
        let help = "Objects that this run found on its nodes";
        registry.register("recovered_objects", help, self.recovered.clone());
        let help = "Values that this leader found lost when it took over";
        registry.register("unrecoverable_objects", help, self.lost.clone());
        let help = "Whether this run heard too few members to believe anything";
        registry.register("recovery_without_quorum", help, self.without_quorum.clone());
    }

    pub(crate) fn removed(&self) {
        self.removed.inc();
    }

    pub(crate) fn fenced(&self) {
        self.fenced.inc();
    }

    pub(crate) fn incompatible(&self) {
        self.incompatible.inc();
    }

    pub(crate) fn without_quorum(&self) {
        self.without_quorum.set(1);
    }

    pub(crate) fn recovered(&self, recovered: Recovered, elapsed: Duration) {
        self.recovery.set(elapsed.as_secs_f64());
        self.recovered.set(recovered.objects as i64);
    }

    pub(super) fn lost_in_takeover(&self, lost: u64, restarted_empty: bool) {
        self.lost.set(lost as i64);
        self.restarted_empty.store(restarted_empty, Relaxed);
        if restarted_empty {
            self.without_quorum();
        }
    }

    /// Returns whether too few members were heard to believe any.
    pub(crate) fn is_without_quorum(&self) -> bool {
        self.without_quorum.get() > 0
    }

    /// Returns whether this leader gave up what the nodes held.
    pub(crate) fn has_restarted_empty(&self) -> bool {
        self.restarted_empty.load(Relaxed)
    }

    /// Gauges that are read when metrics are scraped.
    pub(crate) fn refresh(&self, view: ViewFigures, is_leader: bool, tombstone: usize) {
        self.members.set(view.members as i64);
        self.pending.set(i64::from(!view.is_stable));
        self.unsafe_view_changes.set(view.unsafe_changes as i64);
        self.is_leader.set(i64::from(is_leader));
        self.tombstone.set(tombstone as i64);
    }
}
