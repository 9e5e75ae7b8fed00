//! The state of the cache for operators: the report, usage statistics and metrics.

use std::{collections::BTreeSet, sync::Arc};

use infinicache_daemon::register_metrics;
use infinicache_engine::HotCacheStats;
use infinicache_objects::{Closed, Database, KeyCount, Prefix, TenantUsage};
use infinicache_policy::KeyPolicy;
use infinicache_transfers::Rate;
use infinicache_wire::{
    NodeClass,
    cache_report::{
        CacheReport, ClosedReason, CollectionReport, OriginReport, StoreReport, TransferReport,
    },
    control::{ClassUsage, NodeState},
};
use prometheus_client::registry::Registry;

use crate::{cache::Cache, policies::Policies};

/// Usage statistics. Counters start at zero when a leader takes over.
#[derive(Debug)]
pub struct Usage {
    /// Value bytes received from clients.
    pub bytes_in: u64,
    /// Value bytes sent to clients.
    pub bytes_out: u64,
    /// Reads that found a value.
    pub hits: u64,
    /// Reads that found none.
    pub misses: u64,
    /// Values written.
    pub writes: u64,
    /// Objects that lost too many chunks.
    pub lost: u64,
    /// Objects that expired.
    pub expired: u64,
    /// Objects that were evicted.
    pub evicted: u64,
    /// Key counts by database number.
    pub databases: [KeyCount; Database::COUNT],
    /// The limit that [`Cache::set_memory_limit`] set.
    pub memory_limit: Option<u64>,
    /// Bytes of data and parity on memory nodes.
    pub used_bytes: u64,
    /// The capacity of all usable memory nodes, including those that are asleep.
    pub capacity_bytes: u64,
    /// The number of nodes in each state.
    pub nodes: [(NodeState, u64); 5],
    /// Usage by class of nodes.
    pub classes: Vec<ClassUsage>,
    /// The state of the backing store, if there is one.
    pub store: Option<StoreReport>,
    /// Objects that are in the backing store only.
    pub parked: u64,
    /// The reads of keys that have an origin.
    pub origins: OriginReport,
    /// The usage of each bucket and mirror.
    pub collections: Vec<CollectionReport>,
    /// The size and the counters of the hot cache.
    pub hot_cache: HotCacheStats,
    /// The policies in effect.
    pub policies: Vec<KeyPolicy>,
    /// Names of the nodes whose disk has had an error recently.
    pub failing_disks: Vec<String>,
}

impl Cache {
    /// Returns the report for operators, without the parts that only the protocols know.
    pub fn report(&self) -> CacheReport {
        let (hits, misses) = self.features.traffic.reads();
        let (origins, collections) = self.features.read_through.report();
        let mut kept_size = self.features.room.kept_size();
        self.features.write_back.add_kept_size(&mut kept_size);
        let kept = self.room().kept();
        let nodes = self.features.nodes.availability().status();
        let awake = || {
            nodes
                .iter()
                .filter(|node| node.member.is_some() && node.class.is_memory())
        };
        let all = self.objects.catalog().tally(&Prefix::default());
        let last_eviction = self.features.room.since_last_eviction();
        let mut report = CacheReport {
            read_bytes: self.features.read_through.read_bytes(),
            closed: self.closed_reason(),
            objects: all.keys_with_hidden(),
            parked_objects: all.parked,
            parked_bytes: all.parked_bytes,
            store: self.features.parking.report(),
            origins: Some(origins).filter(|it| *it != OriginReport::default()),
            collections,
            write_back: self.features.write_back.backlog_reports(),
            pinnable_bytes: Some(kept.room_bytes),
            kept: Some(kept).filter(|it| {
                it.reserved_bytes
                    .max(it.pinned_bytes)
                    .max(it.never_evicted_bytes)
                    > 0
            }),
            kept_size: Some(kept_size),
            epoch: self.epoch(),
            restarted_empty: self.features.recovery.has_restarted_empty(),
            hosts: self.objects.host_report(),
            hits,
            misses,
            capacity_bytes: awake().map(|node| node.capacity).sum(),
            used_bytes: awake().map(|node| node.used).sum(),
            total_capacity_bytes: self.room().max_class_capacity(NodeClass::Memory),
            evicted_objects: self.objects.removals("evicted"),
            released: released(self),
            failing_disks: self.failing_disks(),
            workers: self.features.transfers.workers(),
            last_eviction_seconds: last_eviction.map(|it| it.as_secs()),
            nodes,
            lost_objects: self.objects.removals("lost"),
            ..CacheReport::default()
        };
        self.features.maintenance.describe(&mut report);
        report
    }

    fn failing_disks(&self) -> Vec<String> {
        let nodes = &self.features.nodes;
        let members = nodes.members().all().into_iter();
        let failing = members.filter(|member| member.has_failing_disk());
        failing
            .map(|member| nodes.list().name(member.node).to_string())
            .collect()
    }

    /// Returns why the cache cannot serve clients, or `None` if it can.
    pub fn closed_reason(&self) -> Option<ClosedReason> {
        match self.check_open() {
            Err(Closed::Loading) => Some(ClosedReason::Loading),
            Err(Closed::NoLease) => Some(ClosedReason::OutOfTouch),
            // Sleeping nodes are usable. This means that all nodes are failing.
            Ok(()) if self.features.nodes.availability().usable().is_empty() => {
                Some(ClosedReason::NoNode)
            }
            Ok(()) => None,
        }
    }

    /// Returns the bytes that repair has restored since this leader took over, and those that are left.
    pub fn repair_progress(&self) -> TransferReport {
        self.features.maintenance.repair_progress()
    }

    /// Returns usage statistics.
    pub fn usage(&self) -> Usage {
        let nodes = &self.features.nodes;
        let all = self.objects.catalog().tally(&Prefix::default());
        let states = nodes.list().states();
        let count = |state| states.iter().filter(|it| **it == state).count() as u64;
        let members = nodes.members().all();
        let in_memory = members.iter().filter(|member| member.class.is_memory());
        let (hits, misses) = self.features.traffic.reads();
        let (origins, collections) = self.features.read_through.report();
        let (bytes_in, bytes_out) = self.features.traffic.value_bytes();
        Usage {
            bytes_in,
            bytes_out,
            hits,
            misses,
            writes: self.features.traffic.writes(),
            lost: self.objects.removals("lost"),
            expired: self.objects.removals("expired"),
            evicted: self.objects.removals("evicted"),
            databases: all.databases,
            memory_limit: self.features.limits.memory_limit(),
            used_bytes: in_memory.map(|member| member.memory.used()).sum(),
            capacity_bytes: self.features.room.class_capacity(NodeClass::Memory, 0),
            nodes: [
                NodeState::Active,
                NodeState::Asleep,
                NodeState::Waking,
                NodeState::Draining,
                NodeState::Lost,
            ]
            .map(|state| (state, count(state))),
            classes: ClassUsage::of(&nodes.availability().status()),
            store: self.features.parking.report(),
            parked: all.parked,
            origins,
            collections,
            hot_cache: self.objects.settings().hot_cache.stats(),
            policies: self.features.policies.all(),
            failing_disks: self.failing_disks(),
        }
    }

    /// Returns the usage and quota of each tenant.
    pub fn tenants(&self) -> Vec<TenantUsage> {
        self.features.limits.tenants()
    }

    /// Returns the number of keys in all databases, including the hidden ones.
    pub fn key_count(&self) -> u64 {
        let all = self.objects.catalog().tally(&Prefix::default());
        all.keys_with_hidden()
    }

    /// Returns the policies, which follow their file.
    pub fn policies(&self) -> Arc<Policies> {
        self.features.policies.clone()
    }

    /// Returns the leader's epoch.
    pub fn epoch(&self) -> u64 {
        self.objects.epoch()
    }

    /// Limits the total size of values. Without a limit, the nodes' capacity applies.
    pub fn set_memory_limit(&self, bytes: Option<u64>) {
        self.features.limits.set_memory_limit(bytes);
    }

    /// Returns whether the memory limit is too low for any value.
    pub fn rejects_all_writes(&self) -> bool {
        self.features.limits.rejects_all_writes()
    }

    /// Counts reads that a protocol has served.
    pub fn record_reads(&self, hits: u64, misses: u64) {
        self.features.traffic.add_reads(hits, misses);
    }

    /// Counts bytes relayed between a smart client and a node.
    pub fn record_relayed(&self, bytes: u64) {
        self.features.traffic.relayed(bytes);
    }

    /// Adds the cache's metrics to `registry`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        let features = &*self.features;
        self.objects.register_metrics(registry);
        features.transfers.register_metrics(registry);
        features.maintenance.register_metrics(registry);
        features.parking.register_metrics(registry);
        features.read_through.register_metrics(registry);
        features.write_back.register_metrics(registry);
        features.recovery.register(registry);
        register_metrics! { registry, features;
            policies_stale: "policies_stale", "1 while the policy file is invalid and the previous policies apply";
        }
    }

    /// Updates the cache's gauges. Call it before encoding the registry.
    pub fn refresh_metrics(&self, repair_rate: Rate) {
        self.objects.refresh_metrics();
        self.features.transfers.refresh_metrics();
        self.features.maintenance.refresh_metrics(repair_rate);
        self.features.parking.refresh_metrics();
        self.features.write_back.refresh_metrics();
    }
}

/// Returns the names of the nodes that have left the pool and no longer have a member.
fn released(cache: &Cache) -> Vec<String> {
    let nodes = &cache.features.nodes;
    let members = nodes.members().all();
    let held: BTreeSet<usize> = members.iter().map(|member| member.node).collect();
    let released = nodes.list().unlisted().into_iter();
    let released = released.filter(|index| !held.contains(index));
    released
        .map(|index| nodes.list().name(index).to_string())
        .collect()
}
