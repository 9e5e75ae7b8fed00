//! Rewrites an object whose chunks have too few places, for the nodes that can take chunks now.
//!
//! Repair, evacuation and rescue all end here when moving single chunks is not enough. The object stays in its class if
//! that allows a code, and otherwise moves to memory, which alone accepts less than the pool's parity.

use std::sync::Arc;

use infinicache_engine::Error;
use infinicache_host::{boxed, fail_point};
use infinicache_objects::{MayEvict, Object};
use infinicache_pool::Usable;
use infinicache_wire::NodeClass;
use tracing::info;

use crate::{
    cause::Cause,
    maintenance::Maintenance,
    relocation::{Destination, Moved},
};

/// Returns whether disks refuse writes, and the others are too few to give `object` new chunks. `taken` are the nodes
/// that keep their chunks of it.
///
/// Such a class has all its nodes, so it shows no shortage. Without a rewrite, each disk node that is replaced would cost
/// every value another chunk.
pub(crate) fn are_disks_full(cache: &Maintenance, object: &Object, taken: &[usize]) -> bool {
    let class = cache.objects.class_of(object);
    if class.is_memory() || fail_point("full_disks_are_avoided") {
        return false;
    }
    let nodes = cache.nodes.availability().providing_room(class);
    let is_target = |node: &&Usable| !taken.contains(&node.node) && !node.refuses_writes();
    let targets = nodes.iter().filter(is_target).count();
    let code = || cache.placement.code_for(object.object_key(), class, None);
    nodes.iter().any(Usable::refuses_writes)
        && (taken.len() + targets < object.code().width() || code().is_err())
}

/// Rewrites `object` in its class or in memory.
///
/// # Errors
///
/// Fails like the move to memory. A repair also fails if the move within its class does, unless that lacks room.
#[boxed]
pub(crate) async fn run(
    cache: &Maintenance,
    object: &Arc<Object>,
    cause: Cause,
) -> Result<Moved, Error> {
    let own = cache.objects.class_of(object);
    let code = object.code();
    let mut moved = None;
    if !own.is_memory() && may_stay_in(cache, object, own) {
        moved = match cache.relocate(object, Destination::Class(own), cause).await {
            Ok(moved) => Some(moved),
            Err(Error::OutOfMemory(_)) => None,
            // A repair has the time to try again, so a slow disk must not push cold content into memory.
            Err(error) if cause == Cause::Repair => return Err(error),
            Err(_) => None,
        };
    }
    if moved.is_none() && !own.is_memory() && cause == Cause::Repair && gives_way(cache, object) {
        return Ok(Moved::Gone);
    }
    let moved = match moved {
        Some(moved) => moved,
        None => {
            let memory = Destination::Class(NodeClass::Memory);
            cache.relocate(object, memory, cause).await?
        }
    };
    if moved == Moved::Rewritten {
        let size = object.stored_size();
        info!(%code, size, "object re-encoded for the available nodes");
    }
    Ok(moved)
}

/// Returns whether `object` should be rewritten in its own `class`, which is not memory.
fn may_stay_in(cache: &Maintenance, object: &Object, class: NodeClass) -> bool {
    let is_safer_in_memory = cache.placement.promise(object).is_some_and(|promise| {
        let suffices = |class| {
            let attainable = cache.placement.attainable(class);
            attainable.shortfall(promise).is_none()
        };
        !suffices(class) && suffices(NodeClass::Memory)
    });
    // Nothing is evicted in one class while the other has room.
    let fits_in_memory = || has_free_space(cache, object, NodeClass::Memory) == Some(true);
    !is_safer_in_memory
        && has_free_space(cache, object, class).is_some_and(|is_free| is_free || !fits_in_memory())
}

/// Parks or evicts an object that cannot stay in its class, if it could only move to memory by evicting warmer ones.
/// Returns whether it did. Otherwise the content of the disks would push out all that is in use.
fn gives_way(cache: &Maintenance, object: &Arc<Object>) -> bool {
    let objects = &cache.objects;
    let was_used = object.reference_bit().is_set();
    let loss = objects.loss(object);
    Cause::Drain { was_used }.may_evict(loss) == MayEvict::Nothing
        && (loss.has_other_copy() || !cache.is_space_taken(objects.class_of(object)))
        && has_free_space(cache, object, NodeClass::Memory) == Some(false)
        && (objects.park(object) || cache.chunks.evict(object))
}

/// Returns whether enough nodes of `class` have free space for a copy of `object`, or `None` if they allow no code.
fn has_free_space(cache: &Maintenance, object: &Object, class: NodeClass) -> Option<bool> {
    let placement = &cache.placement;
    let size = object.stored_size();
    let code = placement.code_for(object.object_key(), class, Some(size));
    let code = code.ok()?;
    Some(placement.has_free_space(class, code.width(), size / code.data() as u64 + 1))
}
