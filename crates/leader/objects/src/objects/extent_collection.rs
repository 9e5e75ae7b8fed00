//! Maintains listed values: deletes unused extents and pages, drops the values that have lost an
//! extent, and merges those that have stopped growing.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_host::{backoff::Backoff, clock, stall_point};
use tokio::time;
use tracing::debug;

use super::Objects;
use crate::object::{Extent, Object};

const COLLECT_EVERY: Duration = Duration::from_millis(200);

/// The minimum time between collections, so that each handles many changes.
const COLLECT_PAUSE: Duration = Duration::from_millis(5);

/// The pause between merge rounds. It grows while merges fail, for example in a full pool.
const MERGE_PAUSE: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));

/// The number of extents or pages to delete before waiting for the nodes.
const BATCH: usize = 1_000;

/// Runs the maintenance loops. Never returns.
pub(super) async fn run(cache: Objects, take_unused: impl Fn() -> Vec<Bytes>) {
    tokio::join!(collect(&cache, &take_unused), merge(&cache));
}

async fn collect(cache: &Objects, take_unused: &impl Fn() -> Vec<Bytes>) {
    let (metadata, deletes) = (&cache.shared.metadata, &cache.shared.deletes);
    let mut is_busy = false;
    loop {
        if is_busy {
            time::sleep(COLLECT_PAUSE).await;
        }
        is_busy = time::timeout(
            clock::until_tick(COLLECT_EVERY),
            metadata.extents.changed.notified(),
        )
        .await
        .is_ok();
        for extent in metadata.extents.take_removed() {
            stall_point("drop_incomplete").await;
            if drop_values_without(cache, &extent) {
                metadata.extents.keep_removed(&extent);
            }
        }
        let mut keys = take_unused();
        keys.extend(metadata.take_unused_extents());
        for batch in keys.chunks(BATCH) {
            batch.iter().for_each(|key| deletes.delete_unused(key));
            for key in batch.iter().filter(|_| batch.len() == BATCH) {
                // This only paces the deletes. Tombstones keep track of those that time out.
                let _ = deletes.until_cleared(key).await;
            }
        }
    }
}

/// Drops the values that list `extent` if that is gone. Returns whether any are left, because their
/// keys are locked.
fn drop_values_without(cache: &Objects, extent: &Extent) -> bool {
    if cache.shared.metadata.catalog.peek(extent.key()).is_some() {
        return false;
    }
    for owner in extent.owners() {
        let catalog = &cache.shared.metadata.catalog;
        if let Some(head) = catalog.peek(&owner.key)
            && let Some(origin) = head.origin_record()
            && !origin.slices_from(0).is_empty()
            && !cache.shared.origins.has_bytes(origin)
        {
            // Eviction has spared it for the sake of the extents.
            cache.shared.deletes.park(&head);
        }
    }
    let heads = extent.heads();
    let is_live = |head: &&Arc<Object>| !head.is_dead();
    for head in heads.iter().flatten().filter(is_live) {
        cache.shared.holders.drop_incomplete(head);
    }
    heads
        .iter()
        .any(|it| it.as_ref().is_none_or(|it| !it.is_dead()))
}

/// Merges values that have not received a new piece for a while.
async fn merge(cache: &Objects) {
    let metadata = &cache.shared.metadata;
    let mut backoff = MERGE_PAUSE;
    loop {
        time::sleep(backoff.delay()).await;
        metadata.uploads.sweep();
        let mut has_failed = false;
        for list in metadata.extents.growing() {
            let is_due =
                |it: &Arc<Object>| !it.is_dead() && metadata.age(it) >= Objects::MERGE_AFTER;
            let head = list.upgrade().and_then(|it| it.head()).filter(is_due);
            let Some(key) = head.map(|it| Bytes::copy_from_slice(it.key())) else {
                continue;
            };
            if let Err(error) = cache.merge_extents(&key).await {
                debug!(%error, "cannot merge the pieces of a value");
                has_failed = true;
            }
        }
        if has_failed {
            backoff.record_failure();
        } else {
            backoff.reset();
        }
    }
}
