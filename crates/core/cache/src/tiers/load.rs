//! A new run reads the log of the backing store, once it knows what the nodes hold.

use std::sync::Arc;

use infinicache_host::{clock, fail_point, stall_point, task};
use infinicache_pool::StepDown;
use infinicache_tiers::{Backup, ExternalCopy, Index, Log, LogWriter, batch::IndexEntry};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use crate::{cache::Cache, metadata::catalog::Object};

/// Enters what the log says, cancels `opened`, and appends to it; why this run has to end.
pub(crate) async fn run(
    cache: &Cache,
    log: &Arc<Log>,
    checkpoint_every: u64,
    opened: CancellationToken,
) -> StepDown {
    let (started, nodes) = (clock::now(), cache.nodes());
    nodes.membership().until_may_answer().await;
    stall_point("read_log").await;
    let (writer, index) = match LogWriter::open(log).await {
        Ok(opened) => opened,
        Err(error) => {
            error!(event = "store_log_unusable", %error, "the log of the backing store cannot be opened");
            return StepDown::StoreUnusable;
        }
    };
    // Each later leader opens the log after this moment, and fences this one before it changes anything.
    if !fail_point("log_opened_by_leader") {
        nodes.membership().until_may_answer().await;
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
    nodes.membership().announce();
    opened.cancel();
    appending.await;
    StepDown::StoreFenced
}

fn merge(cache: &Cache, log: &Arc<Log>, index: Index) {
    let catalog = &cache.metadata().catalog;
    cache.nodes().clock().not_before(index.time_ms);
    // No member hears that a parked value is removed.
    catalog.removals().remove(index.withdrawn);
    catalog.reserve(index.entries.len().saturating_sub(catalog.len()));
    for (key, entry) in index.entries {
        enter(cache, &key, entry, Backup::recovered(log, entry.blob));
    }
}

/// Where nodes and log differ, a change was under way that no client has heard of.
fn enter(cache: &Cache, key: &[u8], entry: IndexEntry, backup: Backup) {
    let catalog = &cache.metadata().catalog;
    let on_nodes = catalog.peek(key).filter(|it| it.version() >= entry.version);
    if let Some(object) = &on_nodes {
        if object.version() > entry.version {
            return backup.withdraw(key, entry.version);
        }
        let expiry = object.expiration().entry();
        if expiry != entry.expiry {
            backup.record(key, entry.version, expiry);
        }
    }
    let copy = Arc::new(ExternalCopy::Backup(backup));
    let expiry = on_nodes
        .as_ref()
        .map_or(entry.expiry, |it| it.expiration().entry());
    if on_nodes.is_some_and(|it| catalog.while_current(&it, || it.residence.set_copy(copy.clone())))
    {
        return;
    }
    let (write, reclaimer) = (cache.writes().open().next_id(), cache.reclaimer().clone());
    let parked = Object::parked(key, write, entry.version, copy, expiry.into(), reclaimer);
    parked.reference_bit().rank_by_write(entry.version);
    if let Some(earlier) = catalog.insert(parked) {
        cache.deletes().delete_in_background(&earlier, "replaced");
    }
}
