//! What the operator of a cluster asks about a cache.

use std::collections::BTreeSet;

use infinicache_wire::cache_report::{CacheReport, ClosedReason};

use crate::{
    cache::{Cache, Closed},
    tenant::Prefix,
    tiers,
    upkeep::repair_queue::RepairQueue,
};

/// How a cache is.
pub(super) fn report(cache: &Cache, queue: &RepairQueue) -> CacheReport {
    let (hits, misses) = cache.metrics().served().reads();
    let (parity, degraded) = (cache.settings().code.parity(), queue.len());
    let margin = queue.least_margin().map_or(parity, |it| it.min(parity));
    let nodes = cache.nodes().availability().status();
    let awake = || {
        nodes
            .iter()
            .filter(|node| node.member.is_some() && node.class.is_memory())
    };
    let all = cache.metadata().catalog.tally(&Prefix::default());
    let last_eviction = cache.writes().reservations.since_last_eviction();
    CacheReport {
        closed: closed(cache),
        objects: all.keys(),
        parked_objects: all.parked,
        parked_bytes: all.parked_bytes,
        store: tiers::report(cache),
        degraded_objects: degraded as u64,
        evacuating_objects: queue.intact(parity).min(degraded) as u64,
        epoch: cache.settings().epoch.get(),
        restarted_empty: cache.metrics().membership().has_restarted_empty(),
        losses_survivable: margin as u32,
        hits,
        misses,
        idle_seconds: cache.metrics().served().last_use().ago().as_secs(),
        capacity_bytes: awake().map(|node| node.capacity).sum(),
        used_bytes: awake().map(|node| node.used).sum(),
        released: released(cache),
        wanted_nodes: Some(cache.writes().growth.update(|it| it.wanted_nodes())),
        last_eviction_seconds: last_eviction.map(|it| it.as_secs()),
        nodes,
        repair_backlog_bytes: queue.bytes(),
        repaired_chunks: cache.metrics().upkeep().repaired_chunks(),
        lost_objects: cache.metrics().removals("lost"),
        ..CacheReport::default()
    }
}

/// Why clients are not answered, if they are not.
pub(super) fn closed(cache: &Cache) -> Option<ClosedReason> {
    match cache.is_open() {
        Err(Closed::Loading) => Some(ClosedReason::Loading),
        Err(Closed::OutOfTouch) => Some(ClosedReason::OutOfTouch),
        // Nodes need not be awake to be used, only not all failing.
        Ok(()) if cache.nodes().availability().usable().is_empty() => Some(ClosedReason::NoNode),
        Ok(()) => None,
    }
}

/// The names that have left the pool, and no instance of which is a member any more.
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
