//! Metrics of background maintenance.

use std::{cmp::Ordering, sync::atomic::AtomicU64};

use infinicache_daemon::register_metrics;
use infinicache_wire::NodeClass;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByRoute {
    route: &'static str,
}

/// The metrics of repair, evacuation, rebalancing, classes, scrubbing and scaling.
#[derive(Debug, Default)]
pub(crate) struct MaintenanceMetrics {
    pub(crate) degraded: Gauge,
    repaired: Counter,
    repaired_bytes: Counter,
    repair_failures: Counter,
    to_repair: Gauge<u64, AtomicU64>,
    repair_eta: Gauge<f64, AtomicU64>,
    reencoded: Counter,
    demoted: Counter,
    promoted: Counter,
    pub(crate) demotion_failures: Counter,
    evacuated: Family<ByRoute, Counter>,
    evacuated_bytes: Counter,
    evacuation_failures: Counter,
    rebalanced: Counter,
    rebalanced_bytes: Counter,
    code_width: Gauge<u64, AtomicU64>,
    wanted_nodes: Gauge<u64, AtomicU64>,
    scrubbed_bytes: Counter,
    scrub_faults: Counter,
    scaled_down: Counter,
    node_seconds: Counter<f64, AtomicU64>,
    memory_seconds: Counter<f64, AtomicU64>,
    always_on_seconds: Counter<f64, AtomicU64>,
}

impl MaintenanceMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            degraded: "objects_degraded", "Objects with missing chunks or reduced parity";
            repaired: "repaired_chunks", "Chunks rebuilt";
            repaired_bytes: "repaired" in Bytes, "Size of the rebuilt chunks";
            repair_failures: "repair_failures", "Repairs that failed and will be retried";
            to_repair: "repair_backlog" in Bytes, "Size of the chunks that are missing";
            repair_eta: "repair_eta" in Seconds, "Time to repair the backlog at the maximum rate";
            reencoded: "reencoded_objects", "Objects rewritten with a different code";
            demoted: "demoted_objects", "Objects moved to a slower class of nodes";
            promoted: "promoted_objects", "Objects moved to a faster class of nodes";
            demotion_failures: "demotion_failures", "Cold objects that no slower class could take";
            evacuated: "evacuated_chunks", "Chunks moved off draining members";
            evacuated_bytes: "evacuated" in Bytes, "Size of the chunks moved off draining members";
            evacuation_failures: "evacuation_failures", "Evacuations that failed and will be retried";
            rebalanced: "rebalanced_chunks", "Chunks moved from full nodes to emptier ones";
            rebalanced_bytes: "rebalanced" in Bytes, "Size of the chunks moved from full nodes to emptier ones";
            code_width: "code_width", "Nodes that a new large value is spread across";
            wanted_nodes: "wanted_nodes", "Memory nodes that the cache needs now or soon";
            scrubbed_bytes: "scrubbed" in Bytes, "Size of the chunks read and verified by the scrubber";
            scrub_faults: "scrub_faults", "Chunks that the scrubber found missing or corrupt";
            scaled_down: "members_scaled_down", "Members drained because the pool needs fewer";
            node_seconds: "node" in Seconds, "Total time that nodes were awake";
            always_on_seconds: "node_always_on" in Seconds, "Total time that nodes would have been awake without scaling to zero";
            memory_seconds: "node_memory_byte" in Seconds, "Memory of awake nodes multiplied by the time that they were awake";
        }
        for route in ["direct", "relayed"] {
            drop(self.evacuated.get_or_create(&ByRoute { route }));
        }
    }

    pub(crate) fn repaired(&self, bytes: u64) {
        self.repaired.inc();
        self.repaired_bytes.inc_by(bytes);
    }

    pub(crate) fn repaired_bytes(&self) -> u64 {
        self.repaired_bytes.get()
    }

    pub(crate) fn repaired_chunks(&self) -> u64 {
        self.repaired.get()
    }

    pub(crate) fn repair_failed(&self) {
        self.repair_failures.inc();
    }

    /// Sets the repair backlog, and its estimated duration at `bytes_per_second`.
    pub(crate) fn set_repair_backlog(&self, bytes: u64, bytes_per_second: u64) {
        self.to_repair.set(bytes);
        let eta = bytes as f64 / bytes_per_second.max(1) as f64;
        self.repair_eta.set(eta);
    }

    /// Counts an object that was rewritten from the class `from` in the class `to`.
    pub(crate) fn rewritten(&self, from: NodeClass, to: NodeClass) {
        let counter = match from.cmp(&to) {
            Ordering::Less => &self.demoted,
            Ordering::Equal => &self.reencoded,
            Ordering::Greater => &self.promoted,
        };
        counter.inc();
    }

    /// Counts an evacuated chunk. `route` is `direct`, or `relayed` through the proxy.
    pub(crate) fn evacuated(&self, route: &'static str, bytes: u64) {
        self.evacuated.get_or_create(&ByRoute { route }).inc();
        self.evacuated_bytes.inc_by(bytes);
    }

    pub(crate) fn evacuation_failed(&self) {
        self.evacuation_failures.inc();
    }

    pub(crate) fn rebalanced(&self, bytes: u64) {
        self.rebalanced.inc();
        self.rebalanced_bytes.inc_by(bytes);
    }

    pub(crate) fn set_pool_size(&self, code_width: usize, wanted_nodes: usize) {
        self.code_width.set(code_width as u64);
        self.wanted_nodes.set(wanted_nodes as u64);
    }

    pub(crate) fn scrubbed(&self, bytes: u64) {
        self.scrubbed_bytes.inc_by(bytes);
    }

    pub(crate) fn scrub_fault(&self) {
        self.scrub_faults.inc();
    }

    pub(crate) fn scaled_down(&self) {
        self.scaled_down.inc();
    }

    /// Records that for `seconds`, `awake` of `all` nodes were awake with `memory` bytes in total.
    pub(crate) fn add_awake_time(&self, seconds: f64, awake: usize, all: usize, memory: u64) {
        self.memory_seconds.inc_by(seconds * memory as f64);
        self.node_seconds.inc_by(seconds * awake as f64);
        self.always_on_seconds.inc_by(seconds * all as f64);
    }
}
