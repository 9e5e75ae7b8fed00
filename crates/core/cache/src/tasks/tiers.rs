//! Starts the tasks that move values between tiers, and coordinates their shutdown.

use std::sync::Arc;

use infinicache_daemon::follow;
use infinicache_engine::Pool;
use infinicache_host::boxed;
use tokio_util::sync::CancellationToken;

use super::set::BackgroundTasks;
use crate::{
    cache::Cache,
    tier_options::TierOptions,
    tiers::{
        backup::Backups,
        demotion::Demotion,
        final_backup::FinalBackup,
        jobs::{self, Reloader},
        parking,
        policy_file::PolicyFile,
        promotion, store_limits,
    },
    write_back::{final_flush::FinalFlush, flusher},
};

/// Spawns the tasks for demotion, promotion, backups, parking and the policy file.
pub(super) fn start(
    tasks: &mut BackgroundTasks,
    options: &TierOptions,
    cache: &Cache,
) -> TierShutdown {
    let catalog = &cache.metadata().catalog;
    catalog.change_retention(|it| it.recent = options.protect_recent);
    let stripes = cache.settings().buffer_bytes / cache.full_stripe();
    let demotion = Demotion {
        cache: cache.clone(),
        wait_limit: options.demotion_wait,
        // Each demotion buffers several stripes for reading and several for writing.
        parallel: (stripes / 32).clamp(1, 8),
    };
    tasks.spawn(demotion.run());
    tasks.spawn(promotion::run(cache.clone()));
    tasks.spawn(flusher::run(cache.clone()));
    let final_backup = cache.metadata().log.clone().map(|log| {
        let backups = Arc::new(Backups::new(cache, &log, options));
        tasks.spawn(backups.clone().serve_requests());
        tasks.spawn(store_limits::unblock_log(cache.clone(), log.clone()));
        FinalBackup {
            cache: cache.clone(),
            log,
            backups,
            timeout: options.final_backup_timeout,
        }
    });
    if options.has_store() || options.has_policies() || !options.collections.is_empty() {
        let backups = final_backup.as_ref().map(|it| it.backups.clone());
        tasks.spawn(parking::run(
            cache.clone(),
            Arc::new(options.clone()),
            backups,
        ));
    }
    if let Some(path) = &options.policy_file {
        let (mut file, reloader) = (PolicyFile::new(path.clone()), Reloader::new(cache));
        // The file may have been replaced before it was locked. The periodic reload reports errors.
        file.lock_if_replaced();
        let _ = reloader.reload();
        tasks.spawn(jobs::run(cache.clone(), Some(file), reloader.clone()));
        let stale = cache.metrics().tiers.policies_stale.clone();
        let on_reload = move |is_current: bool| _ = stale.set((!is_current).into());
        tasks.spawn(follow("policies", move || reloader.reload(), on_reload));
    } else if options.has_policies() {
        let reloader = Reloader::new(cache);
        // Without a file, this only sets the quotas.
        let _ = reloader.reload();
        tasks.spawn(jobs::run(cache.clone(), None, reloader));
    }
    TierShutdown {
        final_backup,
        interrupted: options.interrupted.clone(),
        final_flush: FinalFlush {
            cache: cache.clone(),
            timeout: options.final_flush_timeout,
            left_unflushed: options.left_unflushed.clone(),
        },
        requested: CancellationToken::new(),
        drained: CancellationToken::new(),
        finished: CancellationToken::new(),
    }
}

/// Places the final backup and flush between the last reply to a client and the resignation of the leader.
pub struct TierShutdown {
    final_flush: FinalFlush,
    final_backup: Option<FinalBackup>,
    interrupted: CancellationToken,
    requested: CancellationToken,
    drained: CancellationToken,
    finished: CancellationToken,
}

impl TierShutdown {
    /// Starts the final backup when `shutdown` completes. Returns when clients should be drained.
    pub async fn begin(&self, shutdown: impl Future<Output = ()>) {
        shutdown.await;
        if let Some(final_backup) = &self.final_backup {
            final_backup.await_peers().await;
        }
        self.final_flush.await_peers().await;
        self.requested.cancel();
    }

    /// Waits for the final backup. Call it once no client can write anymore.
    pub async fn finish(&self) {
        self.drained.cancel();
        self.finished.cancelled().await;
    }

    /// Drives the final backup. Completes only if the process must stop immediately.
    #[boxed]
    pub async fn until_interrupted(&self) {
        self.requested.cancelled().await;
        let backup = async {
            if let Some(final_backup) = &self.final_backup {
                final_backup.run(&self.drained).await;
            }
        };
        let running = async { tokio::join!(backup, self.final_flush.run(&self.drained)) };
        if self
            .interrupted
            .run_until_cancelled(running)
            .await
            .is_none()
        {
            self.final_flush.report();
            if let Some(final_backup) = &self.final_backup {
                final_backup.report("shutdown was interrupted").await;
            }
            return;
        }
        self.finished.cancel();
        self.interrupted.cancelled().await;
    }
}
