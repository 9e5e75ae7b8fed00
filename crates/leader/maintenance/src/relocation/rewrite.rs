//! Rewrites an object on another class of nodes or with another code.
//!
//! The value is read as usual, and the copy replaces it only if it is still current. The copy keeps
//! the version, expiry, attributes and backup, so clients see no change. A new leader that finds both may use
//! either. A head is rewritten without its extents, which move by themselves.

use std::sync::Arc;

use infinicache_engine::{Error, Upload};
use infinicache_host::boxed;
use infinicache_objects::{MayEvict, Migration, Object, ObjectRef, Objects, ValueReader};
use infinicache_transfers::Demand;
use infinicache_wire::transfers::Task;
use tracing::{Instrument, debug_span};

use crate::maintenance::Maintenance;

/// Rewrites `object` as `migration` says. Returns whether the copy has replaced it.
#[boxed]
pub(super) async fn run(
    cache: &Maintenance,
    object: &Arc<Object>,
    migration: Migration,
) -> Result<bool, Error> {
    let objects = &cache.objects;
    let class = migration.class;
    let from = objects.class_of(object);
    let size = object.stored_size();

    let target = objects.for_migration(migration);
    let span = debug_span!("migration", write = %object.write(), size, %class);
    let sending = Box::pin(copy(cache, &target, object)).instrument(span);
    let pressure = cache.pressures.of(from);
    // Reading pins the object, so give up if a write to its class finds nothing else to evict. A move that evicts
    // within that class could be that write itself.
    let may_give_up = from != class || migration.may_evict == MayEvict::Nothing;
    let upload = tokio::select! {
        biased;
        upload = sending => upload?,
        () = pressure.blocked.notified(), if may_give_up => return Ok(false),
    };
    let is_moved = objects.commit_in_place(upload, object).await?;
    if is_moved {
        cache.metrics.rewritten(from, class);
    }
    Ok(is_moved)
}

/// Sends the bytes of `object` to a new write of `target`.
async fn copy(
    cache: &Maintenance,
    target: &Objects,
    object: &Arc<Object>,
) -> Result<Upload<Objects>, Error> {
    let Maintenance {
        objects, transfers, ..
    } = cache;
    let size = object.stored_size();
    let in_leader = Box::pin(async {
        let source = ValueReader::new(objects, object, 0..size)?.into_source();
        target.store(object.key(), size, source).await
    });
    if !objects.is_bulk(size) {
        return in_leader.await;
    }
    let mut permit = transfers.acquire(Demand::POOL).await;
    let task = |write| Task::Rewrite {
        source: objects.locate_chunks(&ObjectRef(object.clone())),
        write,
    };
    let delegating = transfers.delegate_write(target, &mut permit, object.key(), size, task);
    let upload = match delegating.await? {
        Some(upload) => upload,
        None => {
            permit = permit.for_leader().await;
            in_leader.await?
        }
    };
    permit.succeed(size);
    Ok(upload)
}
