//! Migration: rewrites a value on another class of nodes or with another code.
//!
//! The value is read as usual, and the copy replaces it only if it is still current. The copy keeps
//! the version, expiry, attributes and backup, so clients see no change. A new leader that finds both may use
//! either. A head is rewritten without its extents, which migrate by themselves.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Upload, WriteOptions, upload};
use infinicache_host::{fail_point, stall_point};
use infinicache_wire::{NodeClass, transfers::Task};
use tracing::{Instrument, debug_span};

use super::{Cache, open::Migration, value_reader::ValueReader};
use crate::{
    metadata::catalog::{Object, ObjectRef},
    transfers::Demand,
};

/// Rewrites `object` on nodes of `class`, with the widest code that they allow. Returns whether the
/// copy replaced it.
///
/// # Errors
///
/// Fails if the value cannot be read or written. It is unchanged in that case.
pub(crate) async fn migrate(
    cache: &Cache,
    object: &Arc<Object>,
    class: NodeClass,
) -> Result<bool, Error> {
    let is_optional = false;
    run(cache, object, Migration { class, is_optional }).await
}

/// Like [`migrate`], but evicts nothing and does not reduce the value's parity.
///
/// # Errors
///
/// Like [`migrate`], and [`Error::OutOfMemory`] if there is no free space for a second copy.
pub(crate) async fn reencode_in_free_space(
    cache: &Cache,
    object: &Arc<Object>,
    class: NodeClass,
) -> Result<bool, Error> {
    let is_optional = true;
    run(cache, object, Migration { class, is_optional }).await
}

async fn run(cache: &Cache, object: &Arc<Object>, migration: Migration) -> Result<bool, Error> {
    let class = migration.class;
    if object.is_dead() {
        return Ok(false);
    }
    let (from, size) = (cache.holders().class_of(object), object.stored_size());

    let target = Cache {
        migration: Some(migration),
        ..cache.without_locks()
    };
    let span = debug_span!("migration", write = %object.write(), size, %class);
    let sending = Box::pin(copy(cache, &target, object)).instrument(span);
    let pressure = cache.writes().reservations.pressures.of(from);
    // Reading pins the object, so give up if a write to its class finds nothing else to evict.
    let upload = tokio::select! {
        biased;
        upload = sending => upload?,
        () = pressure.blocked.notified(), if from != class || migration.is_optional => return Ok(false),
    };
    let is_moved = commit_in_place(cache, upload, object).await?;
    if is_moved && from != class {
        cache.metrics().tiers.migrated(from < class);
    }
    Ok(is_moved)
}

/// Sends the bytes of `object` to a new write of `target`.
async fn copy(cache: &Cache, target: &Cache, object: &Arc<Object>) -> Result<Upload<Cache>, Error> {
    let size = object.stored_size();
    let in_leader = Box::pin(async {
        let source = ValueReader::new(cache, object, 0..size)?.into_source();
        upload(target, object.key(), Some(size), source).await
    });
    if !cache.is_bulk(size) {
        return in_leader.await;
    }
    let mut permit = cache.transfers().acquire(Demand::POOL).await;
    let task = |write| Task::Rewrite {
        source: cache.locate_chunks(&ObjectRef(object.clone())),
        write,
    };
    let upload = match target
        .delegate_write(&mut permit, object.key(), size, task)
        .await?
    {
        Some(upload) => upload,
        None => {
            permit = permit.for_leader().await;
            in_leader.await?
        }
    };
    permit.succeed(size);
    Ok(upload)
}

/// Commits a copy of `object` under the same version. Returns whether `object` was still current.
pub(crate) async fn commit_in_place(
    cache: &Cache,
    upload: Upload<Cache>,
    object: &Object,
) -> Result<bool, Error> {
    let write = cache.writes().open().get(upload.write());
    write.ok_or(Error::NoWrite)?.state().keeps_version = true;
    let writes = cache.writes();
    writes
        .set_attributes(upload.write(), upload.size(), object.attributes())
        .await?;
    stall_point("commit_restored").await;
    let replaces = Some(object.version()).filter(|_| !fail_point("restore_if_current"));
    // Lock across all commit attempts. After a delete between two, the first could be recovered.
    let held = cache.lock(&[Bytes::copy_from_slice(object.key())]).await;
    // A head and the value that it was copied to share a version. The empty head must not replace
    // that value.
    let current = cache.metadata().peek(object.key());
    if object.is_head() && !current.is_some_and(|it| it.0.is_head()) {
        return Ok(false);
    }
    let options = WriteOptions {
        replaces,
        ..WriteOptions::default()
    };
    let outcome = upload.through(held).commit(&options).await?;
    Ok(matches!(outcome, CommitOutcome::Stored { .. }))
}
