//! Rewrites the values whose chunks have no place because disks refuse writes.
//!
//! Such a class has all its nodes, so the rules for a shortage of nodes do not apply. Without a rewrite, each disk node
//! that is replaced would cost every value another chunk.

use std::sync::Arc;

use infinicache_engine::Error;
use infinicache_host::{boxed, fail_point};
use infinicache_objects::Object;
use infinicache_pool::Usable;
use infinicache_wire::NodeClass;

use crate::maintenance::Maintenance;

/// Returns whether disks refuse writes, and the others are too few to give `object` new chunks. `taken` are the nodes
/// that keep their chunks of it.
pub(crate) fn are_in_the_way(cache: &Maintenance, object: &Object, taken: &[usize]) -> bool {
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

/// Rewrites `object` with a narrower code on the other disks, or else in memory. Returns whether the copy replaced it.
///
/// # Errors
///
/// Fails if neither has room. Only a value that nothing can replace evicts others, and `object` itself stays readable.
#[boxed]
pub(crate) async fn rewrite(cache: &Maintenance, object: &Arc<Object>) -> Result<bool, Error> {
    let (objects, transfers) = (&cache.objects, &cache.transfers);
    let class = objects.class_of(object);
    let code = cache
        .placement
        .code_for(object.object_key(), class, Some(object.stored_size()));
    if code.is_ok_and(|code| code.parity() >= object.code().parity())
        && let Ok(true) = transfers
            .reencode_in_free_space(objects, object, class)
            .await
    {
        return Ok(true);
    }
    let class = NodeClass::Memory;
    if cache.is_irreplaceable(object) {
        transfers.migrate(objects, object, class).await
    } else {
        transfers
            .reencode_in_free_space(objects, object, class)
            .await
    }
}
