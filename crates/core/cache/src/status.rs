//! The state of the cache for operators: the report, usage statistics and metrics.

use std::{collections::BTreeSet, sync::Arc};

use infinicache_engine::{HotCacheStats, Pool};
use infinicache_membership::read_quorum;
use infinicache_pool::Member;
use infinicache_tiers::policy::KeyPolicy;
use infinicache_wire::{
    NodeClass,
    cache_report::{
        CacheReport, ClosedReason, CollectionReport, HostReport, KeptSize, OriginReport,
        StoreReport, TransferReport,
    },
    control::{ClassUsage, NodeState},
};
use prometheus_client::registry::Registry;

use crate::{
    cache::{Cache, Closed},
    capacity::pace::Rate,
    hosts::{awake::AwakeHosts, counts::HostCounts, tolerance::Tolerance},
    keys::{database::Database, tenant::Prefix},
    metadata::{TenantUsage, catalog::KeyCount},
    policies::Policies,
    tiers,
    write_back::admission::backlog_size,
};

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
}

impl Cache {
    /// Returns the report for operators, without the parts that only the protocols know.
    pub fn report(&self) -> CacheReport {
        let queue = self.repair_queue();
        let (hits, misses) = self.metrics().requests().reads();
        let (parity, degraded) = (self.settings().code.parity(), queue.len());
        let margin = queue.min_margin().map_or(parity, |it| it.min(parity));
        let nodes = self.nodes().availability().status();
        let awake = || {
            nodes
                .iter()
                .filter(|node| node.member.is_some() && node.class.is_memory())
        };
        let all = self.metadata().catalog.tally(&Prefix::default());
        let last_eviction = self.writes().reservations.since_last_eviction();
        CacheReport {
            closed: self.closed_reason(),
            objects: all.keys_with_hidden(),
            parked_objects: all.parked,
            parked_bytes: all.parked_bytes,
            store: tiers::report(self),
            origins: Some(self.metrics().origins.report())
                .filter(|it| *it != OriginReport::default()),
            collections: self.metrics().collections.report(),
            write_back: self.backlog_reports(),
            pinnable_bytes: Some(self.kept().room_bytes),
            kept: Some(self.kept()).filter(|it| it.reserved_bytes > 0 || it.pinned_bytes > 0),
            kept_size: Some(kept_size(self)),
            degraded_objects: degraded as u64,
            evacuating_objects: queue.intact(parity).min(degraded) as u64,
            epoch: self.settings().epoch.get(),
            restarted_empty: self.metrics().recovery().has_restarted_empty(),
            losses_survivable: margin as u32,
            hosts: hosts(self),
            hits,
            misses,
            capacity_bytes: awake().map(|node| node.capacity).sum(),
            used_bytes: awake().map(|node| node.used).sum(),
            total_capacity_bytes: self
                .class_capacity(NodeClass::Memory, self.settings().presumed_capacity),
            evicted_objects: self.metrics().removals("evicted"),
            released: released(self),
            workers: self.transfers().workers(),
            wanted_nodes: Some(self.writes().growth.update(|it| it.wanted_nodes())),
            last_eviction_seconds: last_eviction.map(|it| it.as_secs()),
            nodes,
            repair_backlog_bytes: queue.bytes(),
            repaired_chunks: self.metrics().maintenance().repaired_chunks(),
            lost_objects: self.metrics().removals("lost"),
            ..CacheReport::default()
        }
    }

    /// Returns why the cache cannot serve clients, or `None` if it can.
    pub fn closed_reason(&self) -> Option<ClosedReason> {
        match self.check_open() {
            Err(Closed::Loading) => Some(ClosedReason::Loading),
            Err(Closed::NoLease) => Some(ClosedReason::OutOfTouch),
            // Sleeping nodes are usable. This means that all nodes are failing.
            Ok(()) if self.nodes().availability().usable().is_empty() => Some(ClosedReason::NoNode),
            Ok(()) => None,
        }
    }

    /// Returns how many hosts can fail and leave a read quorum. The leader may die with a host, and its
    /// successor starts empty without one.
    pub(crate) fn quorum_host_losses(&self) -> usize {
        let nodes = self.nodes();
        let voters = nodes.membership().voters();
        let working = voters
            .iter()
            .filter(|it| nodes.availability().responds(it.id) && nodes.membership().is_in_view(it));
        HostCounts::from_iter(working.map(|it| it.host()))
            .losses_leaving(read_quorum(voters.len(), self.settings().code.parity()))
    }

    /// Returns the bytes that repair has restored since this leader took over, and those that are left.
    pub fn repair_progress(&self) -> TransferReport {
        TransferReport {
            name: "repair".into(),
            done_bytes: self.metrics().maintenance().repaired_bytes(),
            left_bytes: self.repair_queue().bytes(),
            bytes_per_second: 0,
        }
    }

    /// Returns usage statistics.
    pub fn usage(&self) -> Usage {
        let (metrics, metadata, nodes) = (self.metrics(), self.metadata(), self.nodes());
        let all = metadata.catalog.tally(&Prefix::default());
        let states = nodes.list().states();
        let count = |state| states.iter().filter(|it| **it == state).count() as u64;
        let members = nodes.members().all();
        let in_memory = members.iter().filter(|member| member.class.is_memory());
        let (hits, misses) = metrics.requests().reads();
        let (bytes_in, bytes_out) = metrics.requests().value_bytes();
        Usage {
            bytes_in,
            bytes_out,
            hits,
            misses,
            writes: metrics.requests().writes(),
            lost: metrics.removals("lost"),
            expired: metrics.removals("expired"),
            evicted: metrics.removals("evicted"),
            databases: all.databases,
            memory_limit: metadata.quotas.limit(),
            used_bytes: in_memory.map(|member| member.memory.used()).sum(),
            capacity_bytes: self.class_capacity(NodeClass::Memory, 0),
            nodes: [
                NodeState::Active,
                NodeState::Asleep,
                NodeState::Waking,
                NodeState::Draining,
                NodeState::Lost,
            ]
            .map(|state| (state, count(state))),
            classes: ClassUsage::of(&nodes.availability().status()),
            store: tiers::report(self),
            parked: all.parked,
            origins: metrics.origins.report(),
            collections: metrics.collections.report(),
            hot_cache: self.settings().hot_cache.stats(),
            policies: metadata.policies.all(),
        }
    }

    /// Returns the usage and quota of each tenant.
    pub fn tenants(&self) -> Vec<TenantUsage> {
        self.metadata().tenants()
    }

    /// Returns the number of keys in all databases, including the hidden ones.
    pub fn key_count(&self) -> u64 {
        self.metadata()
            .catalog
            .tally(&Prefix::default())
            .keys_with_hidden()
    }

    /// Returns the policies, which follow their file.
    pub fn policies(&self) -> Arc<Policies> {
        self.metadata().policies.clone()
    }

    /// Returns the leader's epoch.
    pub fn epoch(&self) -> u64 {
        self.settings().epoch.get()
    }

    /// Limits the total size of values. Without a limit, the nodes' capacity applies.
    pub fn set_memory_limit(&self, bytes: Option<u64>) {
        self.metadata().quotas.limit_all(bytes);
    }

    /// Returns whether the memory limit is too low for any value.
    pub fn rejects_all_writes(&self) -> bool {
        self.metadata().quotas.refuse_all()
    }

    /// Counts reads that a protocol has served.
    pub fn record_reads(&self, hits: u64, misses: u64) {
        self.metrics().requests().add_reads(hits, misses);
    }

    /// Counts bytes relayed between a smart client and a node.
    pub fn record_relayed(&self, bytes: u64) {
        self.metrics().requests().relayed(bytes);
    }

    /// Adds the cache's metrics to `registry`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.metrics().register(registry);
    }

    /// Updates the cache's gauges. Call it before encoding the registry.
    pub fn refresh_metrics(&self, repair_rate: Rate) {
        let (metrics, metadata, queue) = (self.metrics(), self.metadata(), self.repair_queue());
        let (gauges, tiers) = (metrics.gauges(), &metrics.tiers);
        let all = metadata.catalog.tally(&Prefix::default());
        gauges.is_leader.set(self.check_open().is_ok().into());
        gauges.objects.set(all.keys_with_hidden() as i64);
        gauges.object_bytes.set(all.bytes);
        gauges.degraded.set(queue.len() as i64);
        let hosts = hosts(self).unwrap_or_default();
        gauges.hosts.set(hosts.count.into());
        gauges.host_losses.set(hosts.losses_survivable.into());
        gauges.tombstones.set(metadata.tombstones.len() as i64);
        gauges.open_writes.set(self.writes().open().len() as i64);
        gauges.buffer_used.set(self.budget().used() as i64);
        gauges.buffer_capacity.set(self.budget().capacity() as i64);
        for report in self.backlog_reports() {
            metrics.write_back.refresh(&report);
        }
        tiers.parked.set(all.parked);
        let kept = self.kept();
        tiers.kept_room.set(kept.room_bytes);
        tiers.kept_reserved.set(kept.reserved_bytes);
        tiers.pinned.set(kept.pinned_bytes);
        let is_failing = tiers.requests.store_failure().is_some();
        tiers.store_failing.set(is_failing.into());
        let is_full = metadata.log.as_ref().is_some_and(|it| it.is_full());
        tiers.store_full.set(is_full.into());
        metrics
            .maintenance()
            .set_repair_backlog(queue.bytes(), self.pace().yielding(repair_rate));
        metrics
            .transfers
            .workers
            .set(self.transfers().workers() as i64);
    }
}

/// Returns the size of all that is never evicted.
fn kept_size(cache: &Cache) -> KeptSize {
    let usage = cache.metadata().catalog.kept();
    let mut total = KeptSize {
        bytes: usage.bytes,
        chunk_bytes: usage.footprint,
        largest_chunk_bytes: cache.metadata().catalog.largest_kept_chunk(),
    };
    // The catalog counts only the heads of unflushed writes. Eviction spares their extents separately.
    for backlog in cache.metadata().backlogs.all() {
        let size = backlog_size(cache, &backlog);
        total.bytes += size.bytes;
        total.chunk_bytes += size.chunk_bytes;
        total.largest_chunk_bytes = total.largest_chunk_bytes.max(size.largest_chunk_bytes);
    }
    total
}

/// Returns the tolerance of host failures, if there are members and all their hosts are known.
fn hosts(cache: &Cache) -> Option<HostReport> {
    let nodes = cache.nodes();
    let members = nodes.members().all();
    if members.is_empty() || members.iter().any(|it| it.host().is_none()) {
        return None;
    }
    let full = cache.settings().code;
    let placement = &cache.writes().placement;
    let code = placement
        .current_code(full, NodeClass::Memory, placement.pool_survives())
        .ok()?;
    let content = match cache.holders().tolerance.get() {
        Tolerance::Unknown => return None,
        Tolerance::Empty => AwakeHosts::of(nodes, NodeClass::Memory)
            .all
            .losses_with(code),
        Tolerance::AtLeast(losses) => losses,
    };
    let works = |it: &&Arc<Member>| {
        nodes.availability().responds(it.id) && nodes.membership().is_in_view(it)
    };
    let host = |it: &Arc<Member>| it.host();
    // The catalog still counts the chunks of unresponsive members.
    let failing = members
        .iter()
        .filter(|it| !works(it) && it.memory.used() > 0);
    let content = content.saturating_sub(HostCounts::from_iter(failing.map(host)).hosts());
    Some(HostReport {
        count: HostCounts::from_iter(members.iter().filter(works).map(host)).hosts() as u32,
        losses_survivable: content.min(cache.quorum_host_losses()) as u32,
        code: code.to_string(),
    })
}

/// Returns the names of the nodes that have left the pool and no longer have a member.
fn released(cache: &Cache) -> Vec<String> {
    let nodes = cache.nodes();
    let members = nodes.members().all();
    let held: BTreeSet<usize> = members.iter().map(|member| member.node).collect();
    let released = nodes.list().unlisted().into_iter();
    let released = released.filter(|index| !held.contains(index));
    released
        .map(|index| nodes.list().name(index).to_string())
        .collect()
}
