//! Rebuilds the missing chunks of degraded objects in the background.
//!
//! The missing chunks go to members that hold no chunk of the object. Objects come in the order of
//! [`repair_queue`](super::repair_queue). Chunks on draining members are not missing yet: see
//! [`evacuation`](super::evacuation).
//!
//! An object is re-encoded instead if the pool has stayed too small for its code, or if it was
//! written with reduced parity and there are now enough nodes for more.

use std::{sync::Arc, time::Duration};

use infinicache_engine::{Error, Holders};
use infinicache_host::clock;
use infinicache_objects::{Damage, Object, ObjectRef};
use infinicache_pool::Member;
use tracing::{Instrument, info, info_span};

use crate::{
    cause::Cause,
    maintenance::Maintenance,
    rate_limiter::RateLimiter,
    refit,
    relocation::{Destination, Moved},
    repair_queue::worker::Worker,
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
        let is_too_wide = object.needs_repair() && is_too_wide(&cache, &object, reencode_after);
        let span = info_span!("repair", write = %object.write(), size = object.stored_size());
        let repaired = if is_too_wide || gains_parity(&cache, &object) {
            let refitting = refit::run(&cache, &object, Cause::Repair);
            refitting.instrument(span).await.map(|_| 0)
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

/// Returns the nodes that must not get another chunk of an object.
pub(crate) fn taken_nodes(holders: &[Option<Arc<Member>>]) -> Vec<usize> {
    let stays = |member: &&Arc<Member>| !member.must_evacuate();
    let staying = holders.iter().flatten().filter(stays);
    staying.map(|member| member.node).collect()
}

/// Gives new members to the chunks of an object that need one, and returns how many were rebuilt.
async fn repair(cache: &Maintenance, object: &Arc<Object>) -> Result<usize, Error> {
    let holders = cache.holders(object);
    let to_repair = object.chunks_to_repair();
    // The chunks of a lost member stay in the catalog until the view without it is committed.
    let missing: Vec<usize> = (0..holders.len())
        .filter(|index| holders[*index].is_none() || to_repair.contains(index))
        .collect();
    if missing.is_empty() {
        return Ok(0);
    }
    let (class, excluded) = (cache.objects.class_of(object), taken_nodes(&holders));
    // If that fails, some chunks may still have a place.
    if refit::are_disks_full(cache, object, &excluded)
        && refit::run(cache, object, Cause::FullDisks).await.is_ok()
    {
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
    let rebuilding = cache.relocate(object, Destination::Members(&targets), Cause::Repair);
    let registered = match rebuilding.await? {
        Moved::Rebuilt(registered) => registered,
        Moved::Copied => vec![targets[0].0],
        Moved::Rewritten | Moved::Gone => return Ok(0),
    };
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
