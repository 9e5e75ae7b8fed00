//! Moves chunks off members that are draining.
//!
//! The target of a chunk is never draining itself. The draining member's successor is preferred, so that nodes hand over
//! pairwise when all are replaced at the same time, unless it has started on a host that has enough of the chunks.
//!
//! A draining member exits within minutes, so evacuation runs at nearly full speed. An object whose chunk was not moved
//! in time becomes degraded. When [the time](super::drains) has run out, only what cannot be fetched again still moves.
//! A member that is only surplus can stay, so nothing forces the move of its chunks.
//!
//! An object that is never evicted goes to another node if it does not fit on the successor. An unflushed write is
//! re-encoded if its code is too wide for the nodes or hosts that stay.
//!
//! If the successor is smaller, the cache is being shrunk. Then every object tries the other nodes, and is
//! evicted if none has room. Otherwise each member would run until its drain times out.
//!
//! If no successor can start, [`rescue`](super::rescue) takes over.

use std::{sync::Arc, time::Duration};

use infinicache_engine::{Error, Holders};
use infinicache_host::{clock, fail_point};
use infinicache_objects::{Damage, HostCounts, Object, ObjectRef, Protection, WAKE_PERCENT};
use infinicache_pool::Member;
use infinicache_wire::NodeClass;
use tokio::time;
use tracing::{Instrument, debug, info, info_span};

use crate::{
    cause::Cause,
    maintenance::Maintenance,
    rate_limiter::RateLimiter,
    refit,
    relocation::{Destination, Moved},
    repair::taken_nodes,
    repair_queue::worker::Worker,
    rescue::Rescue,
};

/// The most value bytes that the proxy re-encodes instead of letting a draining member copy its
/// chunks: 5 s at 100 MiB/s. With more, the member could exit first, so the chunks move to crowded
/// hosts and [`Maintenance::restore_promise`] follows.
const MAX_REWRITE_BYTES: u64 = 500 << 20;

/// How long after the start of its drain the chunks of a disk node wait for its successor, before they go to other
/// nodes. It allows for pulling the image on a new host, and for Knative's routes to change.
const SUCCESSOR_WAIT: Duration = Duration::from_mins(2);

/// The pause before the next attempt to reach the successor. The node's own backoff limits the wakes.
const SUCCESSOR_POLL: Duration = Duration::from_millis(200);

/// Evacuates the objects in the queue at the full rate of `limiter`. Never returns.
///
/// An object is re-encoded once the pool has been too small for its code for `reencode_after`.
pub(crate) async fn run(cache: Maintenance, limiter: RateLimiter, reencode_after: Duration) {
    let mut worker = Worker::new(cache.repairs.clone(), Damage::Draining);
    loop {
        let object = worker.next().await;
        let started = clock::now();
        let span = info_span!("evacuation", write = %object.write(), size = object.stored_size());
        let evacuated = evacuate(&cache, &object, reencode_after)
            .instrument(span)
            .await;
        if object.needs_repair() {
            cache.enqueue(&object, Damage::Degraded);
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
    give_way(cache, object);
    if object.is_dead() || object.residence.is_parked() {
        return Ok(0);
    }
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

/// Drops the chunks of `object` on members whose time has run out, unless it cannot be fetched again.
fn give_way(cache: &Maintenance, object: &Arc<Object>) {
    let holders = Vec::from_iter(cache.holders(object).into_iter().flatten());
    let in_time = holders.iter().filter(|member| !member.is_overdue()).count();
    if in_time == holders.len() {
        return;
    }
    let is_held = cache.chunks.has_unread_pins() || cache.chunks.drain_hold(object).is_some();
    if is_held && !fail_point("held_content_never_gives_way") {
        return;
    }
    // An eviction does not count as a loss. Pins refuse it, and are fetched again once they are lost.
    let is_evicted = in_time < object.code().data() && cache.chunks.evict(object);
    if !is_evicted {
        cache.drop_chunks(object, Member::is_overdue);
    }
}

/// Moves an object's chunks off draining members, and returns the number of bytes moved.
async fn move_chunks(cache: &Maintenance, object: &Arc<Object>) -> Result<u64, Error> {
    let class = cache.objects.class_of(object);
    let listed = || cache.nodes.list().classes().get(&class).copied();
    if !class.is_memory() && listed() < Some(object.code().width()) {
        // The class is shrinking and has too few nodes for this code.
        refit::run(cache, object, Cause::Repair).await?;
        return Ok(object.stored_size());
    }
    if refit::are_disks_full(cache, object, &taken_nodes(&cache.holders(object))) {
        refit::run(cache, object, Cause::FullDisks).await?;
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
        let moving = async { move_somewhere(cache, object, index, &source, target?).await };
        let route = match moving.await {
            Ok(Moved::Gone) => break,
            Ok(Moved::Rewritten) => return Ok(moved + object.stored_size()),
            Ok(Moved::Copied) => "direct",
            Ok(Moved::Rebuilt(_)) => "relayed",
            Err(Error::OutOfMemory(_)) if evict_if_shrinking(cache, object, &source) => break,
            // Otherwise the object would count as degraded, and be tried every second, until the scale-down times out.
            Err(Error::OutOfMemory(_)) if !source.is_draining() => {
                info!(member = %source.id, "a chunk fits on no other node; keeping the node");
                cache.nodes.departures().set_surplus(source.id, false);
                continue;
            }
            Err(error) => return Err(error),
        };
        let bytes = ObjectRef(object.clone()).geometry().chunk_len(index);
        cache.metrics.evacuated(route, bytes);
        moved += bytes;
    }
    Ok(moved)
}

/// Moves a chunk from `source` to `target`, or to another member if that has no room.
async fn move_somewhere(
    cache: &Maintenance,
    object: &Arc<Object>,
    index: usize,
    source: &Member,
    mut target: Arc<Member>,
) -> Result<Moved, Error> {
    let mut avoided = Vec::new();
    let cause = if source.is_draining() {
        let was_used = object.reference_bit().is_set();
        Cause::Drain { was_used }
    } else {
        Cause::Improvement
    };
    loop {
        // Placement would choose the same node again. It fails once none is left.
        avoided.push(target.node);
        let moved = if source.is_draining() || would_stay(cache, object, index, source, &target) {
            let targets = [(index, target)];
            let moving = cache.relocate(object, Destination::Members(&targets), cause);
            moving.await
        } else {
            Err(Error::OutOfMemory("the chunk would move back".into()))
        };
        let Err(Error::OutOfMemory(_)) = moved else {
            return moved;
        };
        let tries_others = !source.is_draining()
            || cache.objects.loss(object).is_kept()
            || has_smaller_successor(cache, source);
        if !tries_others || fail_point("full_successor_is_passed") {
            return moved;
        }
        let Ok(next) = place(cache, object, source, &avoided).await else {
            return moved;
        };
        target = next;
    }
}

/// Returns whether a chunk from a surplus `source` would stay on `target`. Rebalancing takes chunks off a node that is
/// nearly full, and spreading off a crowded host, so the pool would shrink and grow again for ever.
fn would_stay(
    cache: &Maintenance,
    object: &Object,
    index: usize,
    source: &Member,
    target: &Member,
) -> bool {
    let survives_host = cache.chunks.host_losses(object) > Some(0);
    has_ample_room(target, object.footprint(index))
        && (!survives_host || keeps_spread(cache, object, source, target))
}

/// Returns whether `member` can take `bytes` without becoming so full that rebalancing takes chunks off it.
fn has_ample_room(member: &Member, bytes: u64) -> bool {
    member.memory.used() + bytes <= member.memory.planned() / 100 * WAKE_PERCENT
}

/// Returns whether the host of `target` would have at most as many chunks of `object` as its parity, or else no more than
/// it has now, once it has the one from `source`.
fn keeps_spread(cache: &Maintenance, object: &Object, source: &Member, target: &Member) -> bool {
    let holders = cache.holders(object);
    let staying = holders.iter().flatten().filter(|it| !it.must_evacuate());
    let hosts: HostCounts = staying.map(|member| member.host()).collect();
    target.host() == source.host() || hosts.on(target.host()) < object.code().parity()
}

fn has_smaller_successor(cache: &Maintenance, source: &Member) -> bool {
    let successor = cache.nodes.availability().successor(source);
    successor.is_some_and(|successor| successor.memory.configured() < source.memory.configured())
}

/// Evicts an object that fits nowhere, if the cache is being shrunk. Returns whether it did.
fn evict_if_shrinking(cache: &Maintenance, object: &Arc<Object>, source: &Member) -> bool {
    if !has_smaller_successor(cache, source)
        || cache.objects.loss(object).is_kept()
        || fail_point("shrinking_evicts")
    {
        return false;
    }
    let gets_more_nodes = source.class.is_memory() && cache.growth.grows_for_repair();
    !gets_more_nodes && cache.chunks.evict(object)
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
    let is_safe = |target| !promise.survives_host || keeps_spread(cache, object, source, target);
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
    let rewritten = refit::run(cache, object, Cause::Repair).await;
    Ok(rewritten
        .inspect_err(|error| debug!(?object, %error, "cannot re-encode an unflushed write"))
        .is_ok())
}

/// Chooses the member that receives a chunk from `source`.
async fn target(
    cache: &Maintenance,
    object: &Arc<Object>,
    source: &Member,
) -> Result<Arc<Member>, Error> {
    // Placement prefers nodes that are awake, so each update would leave the content on fewer disks.
    if source.class == NodeClass::Disk && !source.is_urgent() {
        until_successor(cache, source).await;
    }
    // Look up the holders again: other chunks of the object may have just moved.
    let taken = taken_nodes(&cache.holders(object));
    let successor = cache.nodes.availability().successor(source);
    let Some(successor) = successor.filter(|_| !taken.contains(&source.node)) else {
        return place(cache, object, source, &[]).await;
    };
    if keeps_spread(cache, object, source, &successor) {
        return Ok(successor);
    }
    let placed = place(cache, object, source, &[]).await;
    // While a host is cordoned, no node may do better. A chunk on a disk that is nearly full would take the room of other
    // content, and move again to fill the successor.
    let is_better = |member: &Arc<Member>| {
        keeps_spread(cache, object, source, member) && has_ample_room(member, object.footprint(0))
    };
    if source.class == NodeClass::Disk && !placed.as_ref().is_ok_and(is_better) {
        return Ok(successor);
    }
    placed
}

/// Waits until the successor of `source` has joined, if that is draining and one can be expected.
async fn until_successor(cache: &Maintenance, source: &Member) {
    let Some(since) = source.draining_since() else {
        return;
    };
    let (availability, deadline) = (cache.nodes.availability(), since + SUCCESSOR_WAIT);
    // Knative routes wakes to a terminating pod for a while, and a wake times out before a new pod has its image. So
    // a failed wake ends the wait only if Kubernetes is not known to replace the pod.
    let is_being_replaced =
        || cache.nodes.platform().is_terminating(source) && availability.may_restart(source);
    while clock::now() < deadline
        && !source.is_overdue()
        && (availability.awaits_successor(source) || is_being_replaced())
        && availability.ensure(source.node, deadline).await.is_none()
    {
        time::sleep(SUCCESSOR_POLL).await;
    }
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
    let mut avoided = avoided.to_vec();
    if !source.is_draining() {
        // A surplus node must be emptied onto those that stay. Otherwise two nodes would empty each other in turn.
        let usable = cache.nodes.availability().usable_in(source.class);
        let stays = |member: &Arc<Member>| !member.is_surplus() && member.memory.used() > 0;
        let others = usable
            .iter()
            .filter(|it| !it.member.as_ref().is_some_and(stays));
        avoided.extend(others.map(|it| it.node).chain([source.node]));
    }
    let placing = cache
        .placement
        .place(source.class, 1, parity, &taken, &avoided);
    let placed = match placing.await {
        Err(_) if !source.is_draining() => {
            return Err(Error::OutOfMemory(
                "no node that stays can take the chunk".into(),
            ));
        }
        placed => placed?,
    };
    let target = placed.into_iter().next();
    target.ok_or_else(|| Error::Unreachable("no node can take the chunk".into()))
}
