//! Maintains values that are written in pieces: merges idle ones, drops those that have lost a
//! part, and deletes unreferenced parts and pages.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_host::{backoff::Backoff, task};
use tokio::time;
use tracing::debug;

use crate::{
    cache::Cache,
    metadata::{
        catalog::{Object, ObjectRef},
        parts::Chain,
    },
};

const COLLECT_EVERY: Duration = Duration::from_millis(100);
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The pause between merge rounds. It grows while merges fail, for example in a full pool.
const MERGE_PAUSE: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));

/// The number of parts to delete before waiting for the nodes.
const BATCH: usize = 1_000;

/// Runs the three maintenance loops. Never returns.
pub(crate) async fn run(cache: Cache) {
    tokio::join!(collect(&cache), check(&cache), merge(&cache));
}

/// Deletes the parts of chains that no head refers to, and the pages of retired records.
async fn collect(cache: &Cache) {
    let (metadata, deletes) = (cache.metadata(), cache.deletes());
    // While the old head has a tombstone, the next leader may still find it and need its parts.
    let can_delete = |chain: &Chain| !metadata.tombstones.has(chain.key());
    loop {
        time::sleep(COLLECT_EVERY).await;
        let chains = metadata.chains.take_unused(can_delete);
        chains.iter().for_each(|it| metadata.heads.forget(it.key()));
        let mut keys: Vec<_> = chains.iter().flat_map(|it| it.part_keys()).collect();
        // Until the backing store's log is loaded, a record does not know all of its pages.
        if cache.check_open().is_ok() {
            let records = metadata.origin_records.take_unused();
            keys.extend(records.iter().flat_map(|it| it.page_keys()));
        }
        for batch in keys.chunks(BATCH) {
            for key in batch {
                // A migration may swap the object between the two calls.
                while let Some(part) = metadata.catalog.peek(key) {
                    deletes.delete_part(&part);
                }
            }
            for key in batch {
                // This only paces the deletes. Tombstones keep track of those that time out.
                let _ = deletes.until_cleared(key).await;
            }
        }
    }
}

/// Drops values that have lost a part to node failures.
async fn check(cache: &Cache) {
    loop {
        time::sleep(CHECK_EVERY).await;
        let (chains, cache) = (cache.metadata().chains.all(), cache.clone());
        if chains.is_empty() {
            continue;
        }
        // There may be a million parts, so check them on a blocking thread.
        let check_all = move || {
            for head in chains.iter().filter_map(|chain| head_of(&cache, chain)) {
                check_parts(&cache, &head);
            }
        };
        let _ = task::spawn_blocking(check_all).await;
    }
}

fn check_parts(cache: &Cache, head: &Arc<Object>) {
    let mut keys = head.parts().into_iter().flat_map(|parts| parts.keys());
    if keys.any(|key| cache.metadata().catalog.peek(&key).is_none()) {
        cache.holders().drop_incomplete(head);
    }
}

/// Merges values that have not received a new piece for a while.
async fn merge(cache: &Cache) {
    let mut failures = 0;
    loop {
        time::sleep(MERGE_PAUSE.wait(failures)).await;
        let mut has_failed = false;
        for chain in cache.metadata().chains.all() {
            let is_due = |head: &Arc<Object>| cache.metadata().age(head) >= Cache::MERGE_AFTER;
            let Some(head) = head_of(cache, &chain).filter(is_due) else {
                continue;
            };
            let key = bytes::Bytes::copy_from_slice(head.key());
            drop(head);
            if let Err(error) = cache.merge_parts(&key).await {
                debug!(%error, "cannot merge the parts of a value");
                has_failed = true;
            }
        }
        failures = if has_failed { failures + 1 } else { 0 };
    }
}

/// Returns the current head of a chain, if its key still has one.
fn head_of(cache: &Cache, chain: &Weak<Chain>) -> Option<Arc<Object>> {
    let chain = chain.upgrade()?;
    let ObjectRef(head) = cache.metadata().peek(chain.key())?;
    Arc::ptr_eq(head.parts()?.chain(), &chain).then_some(head)
}
