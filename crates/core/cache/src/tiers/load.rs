//! Loads the backing store's log into the catalog after a new leader has recovered the nodes.

use std::sync::Arc;

use infinicache_host::{clock, fail_point, stall_point, task};
use infinicache_pool::StepDown;
use infinicache_tiers::{Backup, Index, Log, LogWriter, batch::IndexEntry};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use crate::{cache::Cache, keys::page_key::is_page, metadata::catalog::Object};

/// Merges the log into the catalog, cancels `opened`, and runs the log writer. Returns the reason
/// why the leader must step down.
pub(crate) async fn run(
    cache: &Cache,
    log: &Arc<Log>,
    checkpoint_every: u64,
    opened: CancellationToken,
) -> StepDown {
    let (started, nodes) = (clock::now(), cache.nodes());
    nodes.membership().until_may_serve().await;
    stall_point("read_log").await;
    let (writer, index) = match LogWriter::open(log).await {
        Ok(opened) => opened,
        Err(error) => {
            error!(event = "store_log_unusable", %error, "cannot open the backing store's log");
            return StepDown::StoreUnusable;
        }
    };
    // Confirm the lease again. Any later leader then opens the log after this point, and so fences
    // this one before changing anything.
    if !fail_point("log_opened_by_leader") {
        nodes.membership().until_may_serve().await;
    }
    let (objects, merging, merged) = (index.entries.len(), cache.clone(), log.clone());
    if task::spawn_blocking(move || merge(&merging, &merged, index))
        .await
        .is_err()
    {
        return StepDown::StoreUnusable;
    }
    let appending = writer.run(checkpoint_every, || cache.metadata().now_ms());
    info!(event = "store_open", objects, elapsed = ?clock::now() - started, "the backing store is open");
    nodes.membership().notify_waiters();
    opened.cancel();
    appending.await;
    StepDown::StoreFenced
}

fn merge(cache: &Cache, log: &Arc<Log>, index: Index) {
    let catalog = &cache.metadata().catalog;
    cache.nodes().clock().not_before(index.time_ms);
    // Members do not see removals of parked values, so take those from the log.
    catalog.removals().remove(index.withdrawn);
    catalog.reserve(index.entries.len().saturating_sub(catalog.len()));
    let mut pages = Vec::new();
    for (key, entry) in index.entries {
        let (size, backup) = (entry.blob.size, Backup::recovered(log, entry.blob));
        merge_entry(cache, &key, entry, backup);
        pages.extend(is_page(&key).then_some((key, size)));
    }
    let pages = pages.iter().map(|(key, size)| (&key[..], *size));
    cache.metadata().recover_pages(pages);
}

/// Merges one log entry into the catalog. The newer version wins: if the nodes and the log differ,
/// a change was in progress that no client has seen acknowledged.
fn merge_entry(cache: &Cache, key: &[u8], entry: IndexEntry, backup: Backup) {
    let catalog = &cache.metadata().catalog;
    let on_nodes = catalog.peek(key).filter(|it| it.version() >= entry.version);
    // The checkpoint of an earlier release has no attributes.
    let attributes = match &on_nodes {
        Some(object) if object.version() == entry.version => object.stored_attributes().cloned(),
        _ => entry.attributes,
    };
    let backup = Arc::new(backup.with_attributes(attributes.clone()));
    if let Some(object) = &on_nodes {
        if object.version() > entry.version {
            return backup.withdraw(key, entry.version);
        }
        let expiry = object.expiration().entry();
        if expiry != entry.expiry {
            backup.record(key, entry.version, expiry);
        }
    }
    let expiry = on_nodes
        .as_ref()
        .map_or(entry.expiry, |it| it.expiration().entry());
    if on_nodes
        .is_some_and(|it| catalog.while_current(&it, || it.residence.set_backup(backup.clone())))
    {
        return;
    }
    let (write, reclaimer) = (cache.writes().open().next_id(), cache.reclaimer().clone());
    let parked = Object::parked(
        key,
        write,
        entry.version,
        Some(backup),
        expiry.into(),
        reclaimer,
    )
    .with_attributes(attributes);
    parked.reference_bit().rank_by_write(entry.version);
    if let Some(earlier) = catalog.insert(parked) {
        cache.deletes().delete_in_background(&earlier, "replaced");
    }
}
