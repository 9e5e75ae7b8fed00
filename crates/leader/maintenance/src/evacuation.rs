//! Moves chunks off members that are draining.
//!
//! The member copies each chunk directly to its target, so the data does not pass through the
//! proxy. The chunk is then registered like a rebuilt one, and the member frees its copy. If the
//! direct copy fails, the proxy rebuilds the chunk on the target. The target is never draining
//! itself. The draining member's successor is preferred, so that nodes hand over pairwise when all
//! are replaced at the same time, unless it has started on a host that has enough of the chunks.
//!
//! A draining member exits within seconds, so evacuation runs at nearly full speed. Recently used
//! objects may evict others to get space, while the rest use only free space. An object whose chunk
//! was not moved in time becomes degraded. A member that is only surplus can stay, so its chunks evict nothing.
//!
//! An object that is never evicted always evicts others, and goes to another node if it does not fit on
//! the successor. An unflushed write is re-encoded if its code is too wide for the nodes or hosts that stay.
//!
//! If the successor is smaller, the cache is being shrunk. Then every object tries the other nodes, and is
//! evicted if none has room. Otherwise each member would run until its drain times out.
//!
//! If no successor can start, [`rescue`](super::rescue) takes over.

use std::{slice, sync::Arc, time::Duration};

use infinicache_engine::{Error, Holders};
use infinicache_host::{clock, fail_point};
use infinicache_objects::{Damage, HostCounts, Object, ObjectRef, Protection, Share, Worth};
use infinicache_pool::Member;
use infinicache_wire::{NodeClass, Reply, Request, copy::Target};
use tokio::time;
use tracing::{Instrument, debug, info_span};

use crate::{
    full_disks,
    maintenance::Maintenance,
    rate_limiter::RateLimiter,
    repair::{check_may_evict, check_rewritten, rebuild_chunks, reencode, taken_nodes},
    repair_queue::worker::Worker,
    rescue::Rescue,
};

/// The base timeout of a copy. The transfer time at [`MIN_COPY_RATE`] is added to it.
const COPY_DEADLINE: Duration = Duration::from_secs(3);

/// The maximum timeout of a copy, which is about how long a draining node keeps running.
const MAX_COPY_TIME: Duration = Duration::from_secs(20);

/// The rate in bytes per second below which a copy is not worth waiting for.
const MIN_COPY_RATE: u64 = 8 << 20;

/// The most value bytes that the proxy re-encodes instead of letting a draining member copy its
/// chunks: 5 s at 100 MiB/s. With more, the member could exit first, so the chunks move to crowded
/// hosts and [`Maintenance::restore_promise`] follows.
const MAX_REWRITE_BYTES: u64 = 500 << 20;

/// How long a chunk waits for the successor of a disk node, before it goes to another node.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(15);

/// Extra time for the reply to arrive.
const MARGIN: Duration = Duration::from_secs(1);

/// Evacuates the objects in the queue at the full rate of `limiter`. Never returns.
///
/// An object is re-encoded once the pool has been too small for its code for `reencode_after`.
pub(crate) async fn run(cache: Maintenance, limiter: RateLimiter, reencode_after: Duration) {
    let queue = &cache.repairs;
    let mut worker = Worker::new(queue.clone(), Damage::Draining);
    loop {
        let object = worker.next().await;
        let started = clock::now();
        let span = info_span!("evacuation", write = %object.write(), size = object.stored_size());
        let evacuated = evacuate(&cache, &object, reencode_after)
            .instrument(span)
            .await;
        if object.is_degraded() {
            queue.add(&object, Damage::Degraded);
        }
        let bytes = match evacuated {
            Ok(bytes) => {
                worker.done(&object);
                bytes
            }
            Err(error) => {
                cache.metrics.evacuation_failed();
                worker.failed(&object, &error);
                continue;
            }
        };

        // Drop the reference before sleeping, so that evicting the object frees its memory.
        drop(object);
        time::sleep(
            limiter
                .time_for(bytes)
                .saturating_sub(clock::now() - started),
        )
        .await;
    }
}

/// Takes an object off draining members in any way, and returns the number of bytes sent.
async fn evacuate(
    cache: &Maintenance,
    object: &Arc<Object>,
    reencode_after: Duration,
) -> Result<u64, Error> {
    let rescue = || Rescue::new(cache, object, reencode_after);
    let rescue = match rescue().filter(Rescue::cannot_move) {
        Some(rescue) => rescue,
        None => match move_chunks(cache, object).await {
            Ok(bytes) => return Ok(bytes),
            Err(error) => rescue().ok_or(error)?,
        },
    };
    Box::pin(rescue.run()).await
}

/// Moves an object's chunks off draining members, and returns the number of bytes moved.
async fn move_chunks(cache: &Maintenance, object: &Arc<Object>) -> Result<u64, Error> {
    let class = cache.objects.class_of(object);
    let listed = || cache.nodes.list().classes().get(&class).copied();
    if !class.is_memory() && listed() < Some(object.code().width()) {
        // The class is shrinking and has too few nodes for this code.
        return Box::pin(reencode(cache, object))
            .await
            .map(|_| object.stored_size());
    }
    if full_disks::are_in_the_way(cache, object, &taken_nodes(&cache.holders(object))) {
        check_rewritten(cache, object, full_disks::rewrite(cache, object).await?)?;
        return Ok(object.stored_size());
    }
    let mut moved = 0;
    for (index, source) in cache.holders(object).into_iter().enumerate() {
        let Some(source) = source.filter(|member| member.must_evacuate()) else {
            continue;
        };
        let target = target(cache, object, &source).await;
        if let Some(promise) = cache.placement.promise(object)
            && !fail_point("drain_keeps_protection")
            && Box::pin(rewrite_instead(
                cache,
                object,
                promise,
                &source,
                target.as_deref().ok(),
            ))
            .await?
        {
            return Ok(moved + object.stored_size());
        }
        let target = match reserve_somewhere(cache, object, index, &source, target?).await {
            Err(Error::OutOfMemory(_)) if evict_if_shrinking(cache, object, &source) => break,
            reserved => reserved?,
        };
        let Some(route) = move_chunk(cache, object, index, &source, target).await? else {
            break;
        };
        let bytes = ObjectRef(object.clone()).geometry().chunk_len(index);
        cache.metrics.evacuated(route, bytes);
        moved += bytes;
    }
    Ok(moved)
}

/// Reserves space for a chunk from `source` on `target` or another member, and returns that member.
async fn reserve_somewhere(
    cache: &Maintenance,
    object: &Arc<Object>,
    index: usize,
    source: &Member,
    mut target: Arc<Member>,
) -> Result<Arc<Member>, Error> {
    let mut avoided = Vec::from_iter((!source.is_draining()).then_some(source.node));
    while let Err(error) = reserve_capacity(cache, object, index, source, &target).await {
        let tries_others = is_kept(cache, object) || has_smaller_successor(cache, source);
        if !tries_others || fail_point("full_successor_is_passed") {
            return Err(error);
        }
        // Placement would choose the same node again. It fails once none is left.
        avoided.push(target.node);
        let next = place(cache, object, source, &avoided).await;
        target = next.map_err(|_| error)?;
    }
    Ok(target)
}

fn has_smaller_successor(cache: &Maintenance, source: &Member) -> bool {
    let successor = cache.nodes.availability().successor(source);
    successor.is_some_and(|successor| successor.memory.configured() < source.memory.configured())
}

/// Evicts an object that fits nowhere, if the cache is being shrunk. Returns whether it did.
fn evict_if_shrinking(cache: &Maintenance, object: &Arc<Object>, source: &Member) -> bool {
    has_smaller_successor(cache, source)
        && !is_kept(cache, object)
        && !fail_point("shrinking_evicts")
        && check_may_evict(cache, source.class).is_ok()
        && cache.chunks.evict(object)
}

/// Re-encodes an unflushed write if the chunk on `source` has no `target` that keeps its `promise`.
/// Returns whether it did.
///
/// # Errors
///
/// Fails if the chunk should stay, because `source` is only surplus.
async fn rewrite_instead(
    cache: &Maintenance,
    object: &Arc<Object>,
    promise: Protection,
    source: &Member,
    target: Option<&Member>,
) -> Result<bool, Error> {
    let code = object.code();
    let hosts = staying_hosts(&cache.holders(object));
    let is_safe = |target: &Member| {
        !promise.survives_host
            || target.host() == source.host()
            || hosts.on(target.host()) < code.parity()
    };
    if target.is_some_and(is_safe) {
        return Ok(false);
    }
    if !source.is_draining() {
        let text = "an unflushed write needs the surplus node";
        return Err(Error::Unreachable(text.into()));
    }
    let attainable = cache.placement.attainable(source.class);
    let has_time = source.memory.used() <= MAX_REWRITE_BYTES / code.data() as u64;
    let is_better = attainable.nodes >= promise.nodes
        && (target.is_none() || attainable.survives_host && has_time);
    if !is_better {
        return Ok(false);
    }
    let rewritten = reencode(cache, object).await;
    Ok(rewritten
        .inspect_err(|error| debug!(?object, %error, "cannot re-encode an unflushed write"))
        .is_ok())
}

/// Counts the `holders` that keep their chunks.
fn staying_hosts(holders: &[Option<Arc<Member>>]) -> HostCounts {
    let staying = holders
        .iter()
        .flatten()
        .filter(|member| !member.must_evacuate());
    staying.map(|member| member.host()).collect()
}

/// Moves a chunk to a member on which space is reserved for it. Returns the route, `direct` or
/// `relayed`, or `None` if the object was overwritten or deleted in the meantime.
///
/// # Errors
///
/// Fails if the chunk was not moved. The reservation is then released.
pub(crate) async fn move_chunk(
    cache: &Maintenance,
    object: &Arc<Object>,
    index: usize,
    source: &Member,
    target: Arc<Member>,
) -> Result<Option<&'static str>, Error> {
    let reply = copy(cache, object, index, source, &target).await;
    let chunks = &cache.chunks;
    let register = |is_complete| chunks.register_or_free(object, index, &target, is_complete);
    if object.is_dead() {
        register(false).await;
        return Ok(None);
    }
    let (route, registered) = match reply {
        Reply::Done { .. } => ("direct", register(true).await),
        reply => {
            let (from, to) = (source.id, target.id);
            debug!(%from, %to, ?reply, "direct chunk copy failed; rebuilding through the proxy");
            let restored = rebuild_chunks(cache, object, vec![(index, target)]).await?;
            ("relayed", !restored.is_empty())
        }
    };
    if !registered && !object.is_dead() {
        return Err(Error::Unreachable("the chunk could not be moved".into()));
    }
    Ok(registered.then_some(route))
}

/// Chooses the member that receives a chunk from `source`.
async fn target(
    cache: &Maintenance,
    object: &Arc<Object>,
    source: &Member,
) -> Result<Arc<Member>, Error> {
    // Placement prefers nodes that are awake, so each update would leave the content on fewer disks. The wait ends
    // with the first wake that fails.
    let availability = cache.nodes.availability();
    if source.class == NodeClass::Disk
        && source.is_draining()
        && !source.is_urgent()
        && availability.awaits_successor(source)
    {
        availability
            .ensure(source.node, clock::now() + SUCCESSOR_WAIT)
            .await;
    }
    // Look up the holders again: other chunks of the object may have just moved.
    let holders = cache.holders(object);
    let taken = taken_nodes(&holders);
    let hosts = staying_hosts(&holders);
    let parity = object.code().parity();
    if let Some(successor) = availability.successor(source)
        && !taken.contains(&source.node)
        && (successor.host() == source.host() || hosts.on(successor.host()) < parity)
    {
        return Ok(successor);
    }
    // If the process keeps running, placing on its node would choose `source` again.
    let avoided = (!source.is_draining()).then_some(source.node);
    place(cache, object, source, avoided.as_slice()).await
}

/// Chooses a member for a chunk from `source` on a node that has no other, and is not `avoided`.
async fn place(
    cache: &Maintenance,
    object: &Arc<Object>,
    source: &Member,
    avoided: &[usize],
) -> Result<Arc<Member>, Error> {
    let taken = taken_nodes(&cache.holders(object));
    let parity = object.code().parity();
    let placed = cache
        .placement
        .place(source.class, 1, parity, &taken, avoided)
        .await?;
    let target = placed.into_iter().next();
    target.ok_or_else(|| Error::Unreachable("no node can take the chunk".into()))
}

fn is_kept(cache: &Maintenance, object: &Object) -> bool {
    cache.objects.retention().worth(object) == Worth::Kept
        || cache.placement.promise(object).is_some()
}

/// Reserves space on `target`. Evicts other objects only if `source` is about to exit, and `object` is never evicted or
/// was used recently.
async fn reserve_capacity(
    cache: &Maintenance,
    object: &Arc<Object>,
    index: usize,
    source: &Member,
    target: &Arc<Member>,
) -> Result<(), Error> {
    let bytes = object.footprint(index);
    if cache.chunks.reserve_free(slice::from_ref(target), bytes) {
        return Ok(());
    }
    if !source.is_draining() || !object.reference_bit().is_set() && !is_kept(cache, object) {
        let text = "no free space for a chunk that is cold or can stay";
        return Err(Error::OutOfMemory(text.into()));
    }
    let share = Share::whole(target.clone(), bytes);
    cache.chunks.reserve_for_object(object, &[share]).await
}

/// Asks `source` to copy its chunk directly to `target`.
async fn copy(
    cache: &Maintenance,
    object: &Arc<Object>,
    index: usize,
    source: &Member,
    target: &Member,
) -> Reply {
    let Some(link) = source.link().filter(|_| !target.direct.is_empty()) else {
        return Reply::Unreachable;
    };
    let found = ObjectRef(object.clone());
    let geometry = found.geometry();
    let at_slowest = Duration::from_millis(geometry.chunk_len(index) * 1000 / MIN_COPY_RATE);
    let deadline = (COPY_DEADLINE + at_slowest).min(MAX_COPY_TIME);
    let request = Request::Copy {
        chunk: object.chunk(index),
        units: geometry.chunk_units(index),
        target: Target {
            address: target.direct.clone(),
            instance: target.instance,
            longest: geometry.unit() as u32,
            deadline_ms: deadline.as_millis() as u32,
            is_encrypted: target.fingerprint.is_some(),
        },
    };
    let reply = link.call_within(request, deadline + MARGIN).await;
    if reply == Reply::NotFound && cache.nodes.members().get(source.id).is_some() {
        found.give_up(index, source.id);
    }
    reply
}

#[cfg(test)]
mod tests {
    use infinicache_objects::fixture::OneNode;

    use super::*;
    use crate::fixture::maintenance;

    #[tokio::test]
    async fn scaling_down_evicts_nothing() {
        let node = OneNode::new().await;
        let (cache, member) = (maintenance(&node), node.pool.awake().await);
        let cold = node.object_of(b"cold", 2, 1000);
        member
            .memory
            .allocate(cold.footprint(0) + cold.footprint(1));
        node.insert(cold);
        let members = slice::from_ref(&member);
        assert!(cache.chunks.reserve_free(members, member.memory.free()));
        let moving = node.object(1000);
        moving.reference_bit().set();
        member.set_surplus(true);
        let reserved = reserve_capacity(&cache, &moving, 0, &member, &member).await;
        assert!(cache.objects.peek(b"cold").is_some());
        assert!(matches!(reserved, Err(Error::OutOfMemory(_))));
    }
}
