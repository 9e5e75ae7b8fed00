//! Backs up the values that exist only on nodes before the cache's last proxy stops.

use std::{
    cmp::Reverse,
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_host::{clock, task};
use infinicache_objects::{Loss, Object};
use infinicache_store::Log;
use infinicache_wire::control::ProxyStatus;
use tokio::time;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::{backup::Backups, parking::Parking};

/// How long a stopping leader keeps serving to learn whether its peers are stopping too.
const PEER_NOTICE: Duration = Duration::from_millis(250);

/// How long to keep retrying after the last successful backup while the store is failing.
const RETRY_FAILING: Duration = Duration::from_secs(10);
/// How long to keep retrying after the last successful backup while the store is full.
const RETRY_FULL: Duration = Duration::from_secs(3);

/// The final backup of one leader term.
pub struct FinalBackup {
    cache: Parking,
    log: Arc<Log>,
    backups: Arc<Backups>,
    timeout: Duration,
}

/// The values that await a backup, and their total size. The highest rank comes first, because the time may not
/// suffice for all, and within a rank the most recently used.
#[derive(Default)]
struct Remaining {
    objects: Vec<((Loss, u64), Weak<Object>)>,
    bytes: u64,
}

impl Remaining {
    fn of(cache: &Parking) -> Self {
        let mut remaining = Self::default();
        cache.objects.catalog().for_each(|object| {
            if cache.shared.backup_records.awaits_backup(&object) {
                let loss = cache.shared.backup_records.loss_without_backup(&object);
                let order = (loss, object.reference_bit().stamp());
                remaining.objects.push((order, Arc::downgrade(&object)));
                remaining.bytes += object.size();
            }
        });
        remaining.objects.sort_by_key(|(order, _)| Reverse(*order));
        remaining
    }

    /// Lists the remaining values on a blocking thread.
    async fn list(cache: &Parking) -> Self {
        let cache = cache.clone();
        let listing = task::spawn_blocking(move || Self::of(&cache));
        listing.await.unwrap_or_default()
    }
}

impl FinalBackup {
    /// Prepares to continue `backups` for at most `timeout`.
    pub fn new(backups: Arc<Backups>, timeout: Duration) -> Self {
        Self {
            cache: backups.cache.clone(),
            log: backups.log.clone(),
            backups,
            timeout,
        }
    }

    /// Waits briefly for all peers to start stopping too. Call this while clients are still being
    /// served, so that it does not lengthen their pause during a handover.
    pub async fn await_peers(&self) {
        let mut proxies = self.cache.objects.settings().proxies.clone();
        let _ = time::timeout(PEER_NOTICE, proxies.wait_for(|it| all_stop(it))).await;
    }

    /// Backs up the remaining values, unless another proxy can take over, and logs the result.
    /// Clients can write until `drained` is canceled.
    pub async fn run(&self, drained: &CancellationToken) {
        let reason = tokio::select! {
            biased;
            () = self.successor_exists() => return,
            _ = self.cache.shared.nodes.termination().wait() => "this proxy is no longer the leader",
            () = time::sleep(self.timeout) => "--final-backup-timeout expired",
            result = self.back_up(drained) => match result {
                Ok(()) => "",
                Err(reason) => reason,
            },
        };
        drained.cancelled().await;
        self.report(reason).await;
    }

    /// Logs how many values and bytes have no backup, and the `reason` if there are any.
    pub async fn report(&self, reason: &str) {
        let Remaining { objects, bytes } = Remaining::list(&self.cache).await;
        if self.is_recovering() {
            warn!(
                event = "final_backup_skipped",
                "stopping before recovery finished; values without a backup will be lost with the nodes"
            );
        } else if objects.is_empty() {
            let stored = self.log.usage();
            info!(
                event = "final_backup_complete",
                values = stored.objects,
                bytes = stored.bytes,
                "all values that need a backup are in the store"
            );
        } else {
            warn!(
                event = "final_backup_incomplete",
                values = objects.len(),
                bytes,
                reason,
                "some values have no backup and will be lost when the nodes stop"
            );
        }
    }

    /// Completes when there is a proxy that is not stopping, unless the pool was deleted.
    async fn successor_exists(&self) {
        let mut proxies = self.cache.objects.settings().proxies.clone();
        let is_pool_deleted = !self.cache.shared.nodes.platform().empty_for().is_zero();
        if is_pool_deleted || proxies.wait_for(|it| !all_stop(it)).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    async fn back_up(&self, drained: &CancellationToken) -> Result<(), &'static str> {
        let began = clock::now();
        let mut progressed = began;
        let mut logged = None;
        loop {
            let is_final = drained.is_cancelled();
            let Remaining { objects, bytes } = Remaining::list(&self.cache).await;
            let now = clock::now();
            if objects.is_empty() && !self.is_recovering() {
                if is_final {
                    return Ok(());
                }
                progressed = now;
            } else if logged.is_none_or(|at| now >= at + Duration::from_secs(1)) {
                logged = Some(now);
                info!(
                    event = "final_backup_progress",
                    values = objects.len(),
                    bytes,
                    seconds_left = self.timeout.saturating_sub(now - began).as_secs(),
                    "backing up the remaining values before stopping"
                );
            }
            progressed = progressed.max(
                self.cache
                    .shared
                    .backups
                    .last_finished()
                    .unwrap_or(progressed),
            );
            let (retry, reason) = self.obstacle();
            if is_final && now >= progressed + retry {
                // A large upload may still succeed.
                if self.backups.is_idle() {
                    return Err(reason);
                }
            } else if self.cache.objects.check_open().is_ok() {
                let beginning = self
                    .backups
                    .begin_all(objects.into_iter().map(|(_, it)| it));
                let _ =
                    time::timeout(self.cache.objects.catalog().sweep_interval(), beginning).await;
            }
            time::sleep(self.cache.objects.catalog().sweep_interval() / 20).await;
        }
    }

    /// Returns how long to retry while no backup finishes, and the likely cause of that.
    fn obstacle(&self) -> (Duration, &'static str) {
        let is_failing = self.log.failure().is_some();
        if self.log.is_full() {
            (RETRY_FULL, "the store is full")
        } else if is_failing || !self.log.admits(0) {
            (RETRY_FAILING, "the store is not responding")
        } else if self.cache.objects.check_open().is_err() {
            (RETRY_FAILING, "too few nodes are responding")
        } else {
            (
                RETRY_FULL,
                "the store has reached its limits, or the values cannot be read from the nodes",
            )
        }
    }

    fn is_recovering(&self) -> bool {
        self.cache.shared.nodes.prepare_phase().is_recovering()
    }
}

/// Returns whether all proxies are stopping. The list includes this proxy, and is empty if it has
/// no peers.
fn all_stop(proxies: &[ProxyStatus]) -> bool {
    proxies.iter().all(|it| it.is_draining)
}
