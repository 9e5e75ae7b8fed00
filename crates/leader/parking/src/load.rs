//! Loads the backing store's log into the catalog after a new leader has recovered the nodes.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_host::{clock, fail_point, stall_point, task};
use infinicache_objects::Role;
use infinicache_pool::StepDown;
use infinicache_store::{Backup, Index, Log, LogWriter};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use crate::parking::Parking;

impl Parking {
    /// Merges the log into the catalog, cancels `opened`, and runs the log writer. Returns the reason
    /// why the leader must step down.
    ///
    /// Before the cache opens, `on_pages` gets the stored key and the length of each page in the log.
    pub async fn load_log(
        &self,
        log: &Arc<Log>,
        checkpoint_every: u64,
        opened: CancellationToken,
        on_pages: impl FnOnce(Vec<(Bytes, u64)>) + Send + 'static,
    ) -> StepDown {
        let started = clock::now();
        let nodes = &self.shared.nodes;
        nodes.membership().until_may_serve().await;
        stall_point("read_log").await;
        let rank = |key: &[u8]| {
            let key = self.objects.classify(key);
            let mut loss = self.objects.retention().loss_of_key(key);
            if !fail_point("full_store_keeps_pins") {
                loss = loss.in_store(key.role);
            }
            (!loss.is_irreplaceable()).then_some(loss as u8)
        };
        let (writer, index) = match LogWriter::open(log, &rank).await {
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
        let (objects, merging, merged) = (index.entries.len(), self.clone(), log.clone());
        if task::spawn_blocking(move || on_pages(merge(&merging, &merged, index)))
            .await
            .is_err()
        {
            return StepDown::StoreUnusable;
        }
        let appending = writer.run(checkpoint_every, || self.objects.now_ms());
        info!(event = "store_open", objects, elapsed = ?clock::now() - started, "the backing store is open");
        nodes.membership().notify_waiters();
        opened.cancel();
        appending.await;
        StepDown::StoreFenced
    }
}

/// Puts the entries of the log in the catalog, and returns the pages among them.
fn merge(cache: &Parking, log: &Arc<Log>, index: Index) -> Vec<(Bytes, u64)> {
    cache.shared.backup_records.begin_adopting_log(&index);
    let mut pages = Vec::new();
    for (key, entry) in index.entries {
        let size = entry.blob.size;
        let backup = Backup::recovered(log, entry.blob);
        cache
            .shared
            .backup_records
            .adopt_logged(&key, entry, backup);
        if cache.objects.classify(&key).role == Role::Page {
            pages.push((key, size));
        }
    }
    pages
}
