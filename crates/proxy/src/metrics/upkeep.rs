//! Metrics of the work that keeps objects whole and the pool small.

use std::sync::atomic::AtomicU64;

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::{Registry, Unit},
};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByRoute {
    route: &'static str,
}

/// Repair, evacuation, scrubbing and consolidation.
#[derive(Debug, Default)]
pub(crate) struct UpkeepMetrics {
    repaired: Counter,
    repaired_bytes: Counter,
    repair_failures: Counter,
    to_repair: Gauge<u64, AtomicU64>,
    repair_eta: Gauge<f64, AtomicU64>,
    reencoded: Counter,
    evacuated: Family<ByRoute, Counter>,
    evacuated_bytes: Counter,
    evacuation_failures: Counter,
    rebalanced: Counter,
    rebalanced_bytes: Counter,
    write_waits: Counter,
    code_width: Gauge<u64, AtomicU64>,
    wanted_nodes: Gauge<u64, AtomicU64>,
    scrubbed_bytes: Counter,
    scrub_faults: Counter,
    scaled_down: Counter,
    node_seconds: Counter<f64, AtomicU64>,
    memory_seconds: Counter<f64, AtomicU64>,
    always_on_seconds: Counter<f64, AtomicU64>,
}

impl UpkeepMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("repaired_chunks", "Chunks rebuilt", self.repaired.clone());
        let help = "Bytes of chunks rebuilt";
        registry.register_with_unit("repaired", help, Unit::Bytes, self.repaired_bytes.clone());
        let help = "Repairs to be tried again";
        registry.register("repair_failures", help, self.repair_failures.clone());
        let help = "Bytes of chunks that objects lack";
        registry.register_with_unit("repair_backlog", help, Unit::Bytes, self.to_repair.clone());
        let help = "How long repair takes for them at its fastest pace";
        registry.register_with_unit("repair_eta", help, Unit::Seconds, self.repair_eta.clone());
        let help = "Objects written anew with another code";
        registry.register("reencoded_objects", help, self.reencoded.clone());
        let help = "Chunks moved off members that were about to go";
        registry.register("evacuated_chunks", help, self.evacuated.clone());
        let help = "Bytes of chunks moved off members that were about to go";
        registry.register_with_unit("evacuated", help, Unit::Bytes, self.evacuated_bytes.clone());
        let help = "Evacuations to be tried again";
        registry.register(
            "evacuation_failures",
            help,
            self.evacuation_failures.clone(),
        );
        let help = "Chunks moved from full nodes to emptier ones";
        registry.register("rebalanced_chunks", help, self.rebalanced.clone());
        let help = "Bytes of chunks moved from full nodes to emptier ones";
        registry.register_with_unit(
            "rebalanced",
            help,
            Unit::Bytes,
            self.rebalanced_bytes.clone(),
        );
        let help = "Writes that lacked room and waited for new nodes or rebalancing";
        registry.register("scale_up_waits", help, self.write_waits.clone());
        let help = "Nodes that a new large value is spread across";
        registry.register("code_width", help, self.code_width.clone());
        let help = "Memory nodes that the cache needs now or soon";
        registry.register("wanted_nodes", help, self.wanted_nodes.clone());
        let help = "Bytes of chunks read and verified in the background";
        registry.register_with_unit("scrubbed", help, Unit::Bytes, self.scrubbed_bytes.clone());
        let help = "Chunks found missing or corrupt by that";
        registry.register("scrub_faults", help, self.scrub_faults.clone());
        let help = "Members emptied because the pool needs fewer";
        registry.register("members_scaled_down", help, self.scaled_down.clone());
        let help = "Time that nodes were awake, all together";
        registry.register_with_unit("node", help, Unit::Seconds, self.node_seconds.clone());
        let help = "The same if every node always were";
        let always_on = self.always_on_seconds.clone();
        registry.register_with_unit("node_always_on", help, Unit::Seconds, always_on);
        let help = "The memory of the nodes that were awake, times for how long";
        registry.register_with_unit(
            "node_memory_byte",
            help,
            Unit::Seconds,
            self.memory_seconds.clone(),
        );
        for route in ["direct", "relayed"] {
            drop(self.evacuated.get_or_create(&ByRoute { route }));
        }
    }

    pub(crate) fn repaired(&self, bytes: u64) {
        self.repaired.inc();
        self.repaired_bytes.inc_by(bytes);
    }

    pub(crate) fn repaired_chunks(&self) -> u64 {
        self.repaired.get()
    }

    pub(crate) fn repair_failed(&self) {
        self.repair_failures.inc();
    }

    /// So many bytes are to be repaired, by at most so many a second.
    pub(crate) fn to_repair(&self, bytes: u64, bytes_per_second: u64) {
        self.to_repair.set(bytes);
        let eta = bytes as f64 / bytes_per_second.max(1) as f64;
        self.repair_eta.set(eta);
    }

    pub(crate) fn reencoded(&self) {
        self.reencoded.inc();
    }

    /// A chunk was moved: `direct`, or `relayed` through the proxy.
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

    pub(crate) fn write_waited(&self) {
        self.write_waits.inc();
    }

    pub(crate) fn sized(&self, code_width: usize, wanted_nodes: usize) {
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

    /// For so long so many of all nodes were awake, with so many bytes of memory.
    pub(crate) fn awake(&self, seconds: f64, awake: usize, all: usize, memory: u64) {
        self.memory_seconds.inc_by(seconds * memory as f64);
        self.node_seconds.inc_by(seconds * awake as f64);
        self.always_on_seconds.inc_by(seconds * all as f64);
    }
}
