//! Rebuilds the missing chunks of degraded objects in the background.
//!
//! A repair reads any k chunks and rebuilds the missing ones on members that hold no chunk of the
//! object. It registers them if the object is still the current value of its key. Unflushed and the most degraded
//! objects come first. Chunks on draining members are not missing yet: see
//! [`evacuation`](super::evacuation).
//!
//! An object is re-encoded instead if the pool has stayed too small for its code, or if it was
//! written with reduced parity and there are now enough nodes for more.
//!
//! While the pool can grow, a repair that finds no free space fails and is retried. It does not wait
//! like a write, because the next attempt can choose the new nodes.

use std::{sync::Arc, time::Duration};

use infinicache_engine::{Error, Holders, rebuild::rebuild};
use infinicache_host::clock;
use infinicache_objects::{Damage, Object, ObjectRef, Share, Worth};
use infinicache_pool::Member;
use infinicache_transfers::Demand;
use infinicache_wire::{MemberId, NodeClass, transfers::Task};
use tracing::{Instrument, info, info_span};

use crate::{
    full_disks, maintenance::Maintenance, rate_limiter::RateLimiter, repair_queue::worker::Worker,
};

/// Repairs the objects in the queue. Never returns.
///
/// `limiter` counts value bytes, and does not apply to objects that cannot survive another loss. An
/// object is re-encoded once the pool has been too small for its code for `reencode_after`.
pub(crate) async fn run(cache: Maintenance, limiter: RateLimiter, reencode_after: Duration) {
    let mut worker = Worker::new(cache.repairs.clone(), Damage::Degraded);
    loop {
        let object = worker.next().await;
        let (started, work) = (clock::now(), limiter.begin());
        let urgent = object.chunks_left() <= object.code().data();
        let is_too_wide = object.is_degraded() && is_too_wide(&cache, &object, reencode_after);
        let span = info_span!("repair", write = %object.write(), size = object.stored_size());
        let repaired = if is_too_wide || gains_parity(&cache, &object) {
            reencode(&cache, &object).instrument(span).await
        } else {
            let repaired = repair(&cache, &object).instrument(span).await;
            repaired.and_then(|chunks| has_all_parity(&cache, &object).map(|()| chunks))
        };
        match repaired {
            Ok(chunks) => {
                worker.done(&object);
                if chunks > 0 {
                    let (write, elapsed) = (object.write(), clock::now() - started);
                    info!(%write, chunks, size = object.stored_size(), ?elapsed, "object repaired");
                }
            }
            Err(error) => {
                cache.metrics.repair_failed();
                worker.failed(&object, &error);
                continue;
            }
        }
        let size = object.stored_size();
        // Drop the reference before waiting, so that evicting the object frees its memory.
        drop(object);
        if !urgent {
            work.throttle(size).await;
        }
    }
}

/// Returns whether the pool has been too small for an object's code for `reencode_after`, and the
/// object can be stored some other way.
fn is_too_wide(cache: &Maintenance, object: &Object, reencode_after: Duration) -> bool {
    let (class, width) = (cache.objects.class_of(object), object.code().width());
    // An unflushed write has no other copy, so it does not wait for failing nodes to return.
    if let Some(promise) = cache.placement.promise(object)
        && (promise.nodes + 1..width).contains(&cache.placement.healthy_nodes(class))
    {
        return true;
    }
    let usable = cache.nodes.availability().usable_in(class).len();
    cache.nodes.shortage().fewer_for(class, width) >= reencode_after
        && usable < width
        && (usable > 0 || !class.is_memory())
}

/// Returns whether there are enough nodes to give an object more parity than it has.
fn gains_parity(cache: &Maintenance, object: &Object) -> bool {
    let class = cache.objects.class_of(object);
    let code = || {
        cache
            .placement
            .code_for(object.object_key(), class, Some(object.stored_size()))
    };
    cache.chunks.has_reduced_parity(object)
        && code().is_ok_and(|code| code.parity() > object.code().parity())
}

/// Fails if an object has reduced parity, which keeps it queued until there are enough nodes.
fn has_all_parity(cache: &Maintenance, object: &Object) -> Result<(), Error> {
    if cache.chunks.has_reduced_parity(object) {
        return Err(Error::Unreachable("too few nodes for full parity".into()));
    }
    Ok(())
}

/// Rewrites an object with a code that fits the available nodes. Returns 0, the number of chunks
/// rebuilt in place.
///
/// If its class has too few nodes for any code, the object moves to memory. A cold object that does
/// not fit there is parked or evicted, so that it does not evict others. An unflushed write also
/// moves to memory if only that has enough hosts.
pub(crate) async fn reencode(cache: &Maintenance, object: &Arc<Object>) -> Result<usize, Error> {
    let (code, size) = (object.code(), object.stored_size());
    let mut class = cache.objects.class_of(object);
    let is_safer_in_memory = cache.placement.promise(object).is_some_and(|promise| {
        let placement = &cache.placement;
        let suffices = |class| placement.attainable(class).shortfall(promise).is_none();
        !suffices(class) && suffices(NodeClass::Memory)
    });
    let key = object.object_key();
    let code_in = |class| cache.placement.code_for(key, class, Some(size));
    if is_safer_in_memory {
        class = NodeClass::Memory;
    } else if code_in(class).is_err() {
        class = NodeClass::Memory;
        let new_code = code_in(class)?;
        let may_stay = object.reference_bit().is_set()
            || cache.objects.retention().worth(object) == Worth::Kept
            || cache.placement.has_free_space(
                class,
                new_code.width(),
                size / new_code.data() as u64 + 1,
            );
        if !may_stay && (cache.objects.park(object) || cache.objects.discard(object, "evicted")) {
            return Ok(0);
        }
    }
    // A class that is being removed cannot wait.
    let may_wait = cache.objects.class_of(object).is_memory();
    let is_rewritten = if may_wait {
        rewrite_in_memory(cache, object).await?
    } else {
        cache
            .transfers
            .migrate(&cache.objects, object, class)
            .await?
    };
    if check_rewritten(cache, object, is_rewritten)? {
        info!(%code, size, "object re-encoded for the available nodes");
    }
    Ok(0)
}

/// Counts a rewrite, and returns `is_rewritten`. Fails if `object` is still current, and so was not replaced.
pub(crate) fn check_rewritten(
    cache: &Maintenance,
    object: &Object,
    is_rewritten: bool,
) -> Result<bool, Error> {
    if is_rewritten {
        cache.metrics.reencoded();
    } else if !object.is_dead() {
        let text = "the object could not be re-encoded";
        return Err(Error::Unreachable(text.into()));
    }
    Ok(is_rewritten)
}

/// Rewrites an object, and evicts others only if the pool cannot grow. Returns whether it did.
async fn rewrite_in_memory(cache: &Maintenance, object: &Arc<Object>) -> Result<bool, Error> {
    match cache
        .transfers
        .reencode_in_free_space(&cache.objects, object, NodeClass::Memory)
        .await
    {
        Err(Error::OutOfMemory(_)) => check_may_evict(cache, NodeClass::Memory)?,
        outcome => return outcome,
    }
    cache
        .transfers
        .migrate(&cache.objects, object, NodeClass::Memory)
        .await
}

/// Requests more nodes and fails if `class` can still grow.
pub(crate) fn check_may_evict(cache: &Maintenance, class: NodeClass) -> Result<(), Error> {
    if class.is_memory() && cache.growth.grows_for_repair() {
        return Err(Error::OutOfMemory("waiting for the pool to grow".into()));
    }
    Ok(())
}

/// Returns the nodes that must not get another chunk of an object.
pub(crate) fn taken_nodes(holders: &[Option<Arc<Member>>]) -> Vec<usize> {
    let stays = |member: &&Arc<Member>| !member.must_evacuate();
    let staying = holders.iter().flatten().filter(stays);
    staying.map(|member| member.node).collect()
}

/// Rebuilds an object's missing chunks and returns how many there were.
async fn repair(cache: &Maintenance, object: &Arc<Object>) -> Result<usize, Error> {
    let holders = cache.holders(object);
    let missing: Vec<usize> = (0..holders.len())
        .filter(|&index| holders[index].is_none())
        .collect();
    if missing.is_empty() {
        return Ok(0);
    }
    let (class, excluded) = (cache.objects.class_of(object), taken_nodes(&holders));
    // If that fails, some chunks may still have a place.
    if full_disks::are_in_the_way(cache, object, &excluded)
        && let Ok(true) = full_disks::rewrite(cache, object).await
    {
        cache.metrics.reencoded();
        return Ok(0);
    }
    if !class.is_memory() {
        // Fail early, so that an unresponsive class does not delay repairs of values in memory.
        cache.placement.code_for(object.object_key(), class, None)?;
    }
    // If there are too few targets, repair some chunks now rather than all of them later.
    let parity = object.code().parity();
    let mut count = missing.len();
    let placed = loop {
        match cache
            .placement
            .place(class, count, parity, &excluded, &[])
            .await
        {
            Err(_) if count > 1 => count -= 1,
            placed => break placed?,
        }
    };
    let targets: Vec<(usize, Arc<Member>)> = missing.iter().copied().zip(placed).collect();

    let share = |(index, target): &(usize, Arc<Member>)| {
        Share::whole(target.clone(), object.footprint(*index))
    };
    let shares: Vec<Share> = targets.iter().map(share).collect();
    if !shares.iter().all(Share::is_free) {
        check_may_evict(cache, class)?;
    }
    cache.chunks.reserve_for_object(object, &shares).await?;
    let registered = rebuild_chunks(cache, object, targets).await?;
    let geometry = ObjectRef(object.clone()).geometry();
    for index in &registered {
        cache.metrics.repaired(geometry.chunk_len(*index));
    }
    if registered.len() < missing.len() {
        return Err(Error::Unreachable(format!(
            "{} of {} chunks repaired",
            registered.len(),
            missing.len()
        )));
    }
    Ok(registered.len())
}

/// Rebuilds chunks on members that have space reserved for them. Returns the indexes of the chunks
/// that were registered.
///
/// # Errors
///
/// Fails if the other chunks cannot be read. Unused reservations are always released.
pub(crate) async fn rebuild_chunks(
    cache: &Maintenance,
    object: &Arc<Object>,
    targets: Vec<(usize, Arc<Member>)>,
) -> Result<Vec<usize>, Error> {
    let found = ObjectRef(object.clone());
    let to_id = |(index, target): &(usize, Arc<Member>)| (*index, target.id);
    let ids: Vec<_> = targets.iter().map(to_id).collect();
    let rebuilt = Box::pin(send_chunks(cache, &found, &ids)).await;
    let mut registered = Vec::new();
    for (index, target) in targets {
        let is_complete = rebuilt
            .as_ref()
            .is_ok_and(|failed| !failed.contains(&index));
        let registering = cache
            .chunks
            .register_or_free(object, index, &target, is_complete);
        if registering.await {
            registered.push(index);
        }
    }
    rebuilt?;
    Ok(registered)
}

/// Reconstructs chunks on their `targets`, and returns the indexes of those whose member has failed.
async fn send_chunks(
    cache: &Maintenance,
    found: &ObjectRef,
    targets: &[(usize, MemberId)],
) -> Result<Vec<usize>, Error> {
    let size = found.stored_size();
    let in_leader = rebuild(
        &cache.objects,
        found,
        targets,
        0..found.geometry().stripes(),
    );
    if !cache.objects.is_bulk(size) {
        return in_leader.await;
    }
    let mut permit = cache.transfers.acquire(Demand::POOL).await;
    let members = targets.iter().map(|(_, member)| *member);
    let task = || Task::Rebuild {
        source: cache.objects.locate_chunks(found),
        targets: targets.to_vec(),
        routes: cache.transfers.routes_for(members, found.write()),
    };
    let mut failed = Vec::new();
    // Every attempt sends the same units, so it does not matter whose arrive.
    if !permit.has_worker()
        || permit
            .delegate(cache.objects.next_version(), task(), &mut drop)
            .await
            .is_none()
    {
        permit = permit.for_leader().await;
        failed = in_leader.await?;
    }
    permit.succeed(size);
    Ok(failed)
}

#[cfg(test)]
mod tests {
    use infinicache_objects::fixture::OneNode;
    use infinicache_platform::{Observation, ObservedService};

    use super::*;
    use crate::fixture::maintenance;

    /// Returns a full cache with the value `bystander`, which may grow to `max_nodes`.
    async fn full_cache(max_nodes: usize) -> OneNode {
        let node = OneNode::with_scale_up_wait(Duration::from_secs(20)).await;
        let address = node.pool.nodes.list().address(0);
        let service = ObservedService {
            url: address.url,
            class: address.class,
            ready: true,
            max_nodes: Some(max_nodes),
            capacity: None,
        };
        node.pool.nodes.observer().observe(Observation {
            services: [(address.name, service)].into(),
            ..Observation::default()
        });
        node.parts.growth.complete_startup();
        let member = node.pool.awake().await;
        member.memory.allocate(member.memory.free());
        node.insert(node.object_of(b"bystander", 2, 1 << 20));
        node
    }

    #[tokio::test]
    async fn rebuild_evicts_only_if_the_pool_cannot_grow() {
        for (max_nodes, evicts) in [(14, false), (1, true)] {
            let node = full_cache(max_nodes).await;
            let object = node.object(100);
            object.lose(node.member);
            repair(&maintenance(&node), &object).await.unwrap_err();
            assert_eq!(node.cache.peek(b"bystander").is_none(), evicts);
        }
    }

    #[tokio::test]
    async fn rewrite_does_not_evict_while_the_pool_can_grow() {
        let node = full_cache(14).await;
        let object = node.object(100);
        let lost = MemberId(99);
        object.move_to(1, lost);
        object.lose(lost);
        node.insert(object.clone());
        let outcome = reencode(&maintenance(&node), &object).await;
        assert!(node.cache.peek(b"bystander").is_some());
        assert!(matches!(outcome, Err(Error::OutOfMemory(_))), "{outcome:?}");
    }
}
