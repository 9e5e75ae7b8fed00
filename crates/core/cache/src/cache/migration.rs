//! Migration: a value is written anew, on nodes of another class or with another code.
//!
//! It is read like any other, and takes its own place only if it still is the value of its key then. Its
//! version, its expiry and its backup stay, so no client notices. A later run that finds both takes either.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Upload, WriteOptions, upload};
use infinicache_host::{fail_point, stall_point};
use infinicache_wire::NodeClass;
use tracing::{Instrument, debug_span};

use super::{Cache, open::Migration, value_reader::ValueReader};
use crate::metadata::catalog::Object;

/// Writes an object to nodes of `class`, with the code that there are enough for; whether that took
/// its place.
///
/// # Errors
///
/// If it cannot be read or written. Nothing has changed then.
pub(crate) async fn migrate(
    cache: &Cache,
    object: &Arc<Object>,
    class: NodeClass,
) -> Result<bool, Error> {
    let is_optional = false;
    run(cache, object, Migration { class, is_optional }).await
}

/// Like [`migrate`] to memory, but evicts nothing and keeps the full parity.
///
/// # Errors
///
/// Also [`Error::OutOfMemory`] if there is no free room for a second copy.
pub(crate) async fn reencode_in_free_room(
    cache: &Cache,
    object: &Arc<Object>,
) -> Result<bool, Error> {
    let (class, is_optional) = (NodeClass::Memory, true);
    run(cache, object, Migration { class, is_optional }).await
}

async fn run(cache: &Cache, object: &Arc<Object>, migration: Migration) -> Result<bool, Error> {
    let class = migration.class;
    if object.is_dead() {
        return Ok(false);
    }
    let (from, size) = (cache.holders().class_of(object), object.size());
    let source = ValueReader::new(cache, object, 0..size)?.into_source();
    let target = Cache {
        migration: Some(migration),
        ..cache.without_locks()
    };
    let span = debug_span!("migration", write = %object.write(), size, %class);
    let sending = Box::pin(upload(&target, object.key(), Some(size), source)).instrument(span);
    let pressure = cache.writes().reservations.pressures.of(from);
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

/// Commits what has the bytes of `object` as the same version; whether that still was current.
pub(crate) async fn commit_in_place(
    cache: &Cache,
    upload: Upload<Cache>,
    object: &Object,
) -> Result<bool, Error> {
    let write = cache.writes().open().get(upload.write());
    write.ok_or(Error::NoWrite)?.state().keeps_version = true;
    stall_point("commit_restored").await;
    let replaces = Some(object.version()).filter(|_| !fail_point("restore_if_current"));
    // Between two attempts a later run could find the first: no delete may come then.
    let held = cache.hold(&[Bytes::copy_from_slice(object.key())]).await;
    let terms = WriteOptions {
        replaces,
        ..WriteOptions::default()
    };
    let outcome = upload.through(held).commit(&terms).await?;
    Ok(matches!(outcome, CommitOutcome::Stored { .. }))
}
