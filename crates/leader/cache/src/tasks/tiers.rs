//! Starts the tasks that move values between tiers, and coordinates their shutdown.

use std::sync::Arc;

use infinicache_daemon::follow;
use infinicache_host::boxed;
use infinicache_objects::BackgroundTasks;
use infinicache_parking::FinalBackup;
use infinicache_write_back::FinalFlush;
use tokio_util::sync::CancellationToken;

use super::{
    jobs::{self, Reloader},
    policy_file::PolicyFile,
    sweep,
};
use crate::{cache::Cache, tier_options::TierOptions};

/// Spawns the tasks for demotion, promotion, backups, parking and the policy file.
pub(super) fn start(
    tasks: &mut BackgroundTasks,
    options: &TierOptions,
    cache: &Cache,
) -> TierShutdown {
    let catalog = cache.objects.catalog();
    catalog.change_retention(|it| it.recent = options.protect_recent);
    let maintenance = &cache.features.maintenance;
    maintenance.spawn_class_moves(tasks, options.classes());
    let backups = cache.features.parking.spawn(tasks, options.parking());
    cache.features.write_back.spawn_flusher(tasks);
    let final_backup = backups
        .clone()
        .map(|backups| FinalBackup::new(backups, options.final_backup_timeout));
    if options.has_store() || options.has_policies() || !options.collections.is_empty() {
        tasks.spawn(sweep::run(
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
        let stale = cache.features.policies_stale.clone();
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
        final_flush: FinalFlush::new(
            cache.features.write_back.clone(),
            options.final_flush_timeout,
            options.left_unflushed.clone(),
        ),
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
