//! Gives single chunks of an object new members, on which space is reserved for them.
//!
//! A holder copies its chunk directly, so the data does not pass through the proxy. A chunk that is missing, or whose copy
//! has failed, is rebuilt from any k others. The new member is registered only if the object is still current.

use std::{sync::Arc, time::Duration};

use infinicache_engine::{Error, Holders, rebuild};
use infinicache_objects::{Object, ObjectRef};
use infinicache_pool::Member;
use infinicache_transfers::Demand;
use infinicache_wire::{
    MemberId, Reply, Request,
    copy::{MAX_DEADLINE_MS, Target},
    transfers::Task,
};
use tracing::debug;

use crate::maintenance::Maintenance;

/// The base timeout of a copy. The transfer time at [`MIN_COPY_RATE`] is added to it.
const COPY_DEADLINE: Duration = Duration::from_secs(3);

/// The maximum timeout of a copy between memory nodes.
const MAX_COPY_TIME: Duration = Duration::from_secs(20);

/// The timeout of a copy from or to a disk, which is the longest that a node accepts. It ends a copy without
/// progress sooner.
///
/// The copies of a drain wait for one disk in turn. If a slow one timed out, its rebuild would read many times as much,
/// and so make the others time out too.
const MAX_DISK_COPY_TIME: Duration = Duration::from_millis(MAX_DEADLINE_MS as u64);

/// The rate in bytes per second below which a copy is not worth waiting for.
const MIN_COPY_RATE: u64 = 8 << 20;

/// Extra time for the reply to arrive.
const MARGIN: Duration = Duration::from_secs(1);

/// Has the holder of a chunk copy it to `target`, and returns whether the copy was registered. Returns `None` and keeps
/// the reservation if the chunk must be rebuilt instead.
pub(super) async fn copy(
    cache: &Maintenance,
    object: &Arc<Object>,
    index: usize,
    target: &Member,
) -> Option<bool> {
    let source = cache.holders(object).swap_remove(index)?;
    let reply = request_copy(cache, object, index, &source, target).await;
    let is_copied = matches!(reply, Reply::Done { .. });
    let is_dead = object.is_dead();
    // If the target is at fault, a rebuild would only time out too.
    if !is_dead && !is_copied && cache.nodes.availability().responds(target.id) {
        let (from, to) = (source.id, target.id);
        debug!(%from, %to, ?reply, "direct chunk copy failed; rebuilding through the proxy");
        return None;
    }
    let registering = cache
        .chunks
        .register_or_free(object, index, target, is_copied && !is_dead);
    Some(registering.await)
}

/// Asks `source` to copy its chunk directly to `target`.
async fn request_copy(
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
    let deadline = if source.class.is_memory() && target.class.is_memory() {
        (COPY_DEADLINE + at_slowest).min(MAX_COPY_TIME)
    } else {
        MAX_DISK_COPY_TIME
    };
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

/// Rebuilds chunks on members that have space reserved for them. Returns the indexes of the chunks
/// that were registered.
///
/// # Errors
///
/// Fails if the other chunks cannot be read. Unused reservations are always released.
pub(super) async fn rebuild(
    cache: &Maintenance,
    object: &Arc<Object>,
    targets: &[(usize, Arc<Member>)],
) -> Result<Vec<usize>, Error> {
    let found = ObjectRef(object.clone());
    let to_id = |(index, target): &(usize, Arc<Member>)| (*index, target.id);
    let ids: Vec<_> = targets.iter().map(to_id).collect();
    let rebuilt = Box::pin(send_chunks(cache, &found, &ids)).await;
    let mut registered = Vec::new();
    for &(index, ref target) in targets {
        let is_complete = rebuilt
            .as_ref()
            .is_ok_and(|failed| !failed.contains(&index));
        let registering = cache
            .chunks
            .register_or_free(object, index, target, is_complete);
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
    let in_leader = rebuild::rebuild(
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
