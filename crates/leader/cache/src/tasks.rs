//! Starts the cache's background tasks.

mod abandoned_puts;
mod jobs;
mod policy_file;
mod sweep;
pub(crate) mod tiers;

use std::time::Duration;

use infinicache_maintenance::MaintenanceSettings;
use infinicache_membership::prepare::PrepareTimeouts;
use infinicache_objects::BackgroundTasks;
use tokio_util::sync::CancellationToken;

use self::tiers::TierShutdown;
use crate::{
    cache::{Cache, Features},
    recovery,
    tier_options::TierOptions,
};

impl Cache {
    /// Closes the cache until it has recovered the state of a previous leader. Call it before any
    /// node can connect.
    pub fn prepare_recovery(&self, configured_nodes: usize, timeouts: PrepareTimeouts) {
        recovery::prepare(self, configured_nodes, timeouts);
    }

    /// Spawns the tasks that free deleted objects, handle pool events and expire keys.
    pub fn spawn_housekeeping(&self, tasks: &mut BackgroundTasks) {
        let maintenance = self.features.maintenance.clone();
        let read_through = self.features.read_through.clone();
        self.objects.spawn_housekeeping(
            tasks,
            move |object, damage| maintenance.enqueue(object, damage),
            move || read_through.take_unused_pages(),
        );
        tasks.spawn(self.features.page_leases.clone().end_expired());
    }

    /// Spawns the tasks that repair, evacuate, rebalance and scrub chunks, and resize the pool.
    pub fn spawn_maintenance(&self, tasks: &mut BackgroundTasks, settings: MaintenanceSettings) {
        let Features {
            maintenance,
            write_back,
            ..
        } = &*self.features;
        maintenance.spawn(tasks, settings, write_back.duties());
        write_back.spawn_protection(tasks, maintenance.clone());
    }

    /// Spawns the task that recovers the metadata if necessary, and then keeps the witness and the
    /// backing store's log up to date. The returned token is cancelled once the cache is open.
    ///
    /// `discovery_timeout` limits the wait for Kubernetes to list the nodes, if discovery is on.
    /// `keys_before` is the previous leader's key count, for counting losses. `was_asleep` is true if
    /// it announced no members.
    pub fn spawn_recovery(
        &self,
        tasks: &mut BackgroundTasks,
        discovery_timeout: Option<Duration>,
        checkpoint_every: u64,
        keys_before: Option<u64>,
        was_asleep: bool,
    ) -> CancellationToken {
        let open = CancellationToken::new();
        let (cache, opened) = (self.clone(), open.clone());
        tasks.spawn(async move {
            let mut uncounted = None;
            if cache.features.nodes.prepare_phase().is_recovering() {
                uncounted =
                    recovery::run(cache.clone(), discovery_timeout, keys_before, was_asleep).await;
            }
            let log_read = opened.clone();
            let losses = async {
                if let Some(losses) = uncounted {
                    log_read.cancelled().await;
                    losses.count(&cache);
                }
            };
            let log = async {
                let Some(log) = &cache.objects.settings().log else {
                    return opened.cancel();
                };
                let read_through = cache.features.read_through.clone();
                let on_pages = move |pages: Vec<_>| read_through.recover_pages(&pages);
                let why = cache
                    .features
                    .parking
                    .load_log(log, checkpoint_every, opened, on_pages)
                    .await;
                cache.features.nodes.termination().end(why);
            };
            let record = async {
                if let Some(record) = cache.features.nodes.leader_record() {
                    record.maintain().await;
                }
            };
            tokio::join!(log, losses, record);
        });
        open
    }

    /// Spawns the tasks that move values between classes of nodes and the backing store.
    pub fn spawn_tiers(&self, tasks: &mut BackgroundTasks, options: &TierOptions) -> TierShutdown {
        tiers::start(tasks, options, self)
    }
}
