//! Starts the cache's background tasks.

mod set;
mod tiers;

use std::time::Duration;

use infinicache_host::clock;
use infinicache_membership::prepare::PrepareTimeouts;
use tokio::time;
use tokio_util::sync::CancellationToken;

pub use self::{set::BackgroundTasks, tiers::TierShutdown};
use crate::{
    cache::Cache,
    capacity::pace::Rate,
    maintenance::{self, background, consolidation::ScaleDownPolicy, rate_limiter::RateLimiter},
    recovery,
    tier_options::TierOptions,
    tiers::load,
};

/// The number of concurrent repairs in a small pool.
const MIN_REPAIRS: usize = 2;

/// The default number of concurrent evacuations, from a small pool to one of 4 TiB.
const EVACUATIONS: (u64, u64) = (16, 256);

/// How often the rates and the number of loops follow the pool.
const PACE_INTERVAL: Duration = Duration::from_millis(500);

/// Rate limits and timing of background maintenance.
#[derive(Clone, Copy, Debug)]
pub struct MaintenanceSettings {
    /// The maximum rate of repair.
    pub repair_bytes_per_second: Rate,
    /// How long the pool must be too small for a value's code before the value is re-encoded.
    pub reencode_after: Duration,
    /// The number of concurrent evacuations. Must not be 0. By default it grows with the pool.
    pub evacuations: Option<u64>,
    /// The maximum rate of all evacuations together.
    pub evacuation_bytes_per_second: Rate,
    /// The maximum rate of rebalancing and re-encoding. 0 disables both.
    pub rebalance_bytes_per_second: Rate,
    /// The rate of scrubbing. 0 disables it.
    pub scrub_bytes_per_second: Rate,
    /// The policy for draining nodes that the pool no longer needs.
    pub scale_down: ScaleDownPolicy,
}

impl Cache {
    /// Closes the cache until it has recovered the state of a previous leader. Call it before any
    /// node can connect.
    pub fn prepare_recovery(&self, configured_nodes: usize, timeouts: PrepareTimeouts) {
        recovery::prepare(self, configured_nodes, timeouts);
    }

    /// Spawns the tasks that free deleted objects, handle pool events and expire keys.
    pub fn spawn_housekeeping(&self, tasks: &mut BackgroundTasks) {
        let queue = self.repair_queue().clone();
        tasks.spawn(background::run_gc_tasks(self.clone(), queue));
        tasks.spawn(background::handle_pool_events(self.clone()));
        tasks.spawn(background::expire_idle(self.clone()));
        tasks.spawn(background::finish_flushes(self.clone()));
        tasks.spawn(maintenance::extents::run(self.clone()));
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
            if cache.nodes().prepare_phase().is_recovering() {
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
                let Some(log) = &cache.metadata().log else {
                    return opened.cancel();
                };
                let why = load::run(&cache, log, checkpoint_every, opened).await;
                cache.nodes().termination().end(why);
            };
            let record = async {
                if let Some(record) = cache.nodes().leader_record() {
                    record.maintain().await;
                }
            };
            tokio::join!(log, losses, record);
        });
        open
    }

    /// Spawns the tasks that repair, evacuate, rebalance and scrub chunks, and resize the pool.
    pub fn spawn_maintenance(&self, tasks: &mut BackgroundTasks, settings: MaintenanceSettings) {
        let (cache, queue) = (|| self.clone(), || self.repair_queue().clone());
        tasks.spawn(cache().restore_redundancy(settings));
        let (scale_down, rate) = (settings.scale_down, settings.rebalance_bytes_per_second);
        let limiter = (rate != Rate::Fixed(0)).then(|| self.limiter(rate));
        // A code that was narrowed for few hosts widens again when there are more.
        let follows_hosts = self.settings().survive_host
            || self
                .metadata()
                .policies
                .write_back
                .iter()
                .any(|(_, bucket)| bucket.must_survive_host);
        if self.writes().growth.widths().are_elastic() || follows_hosts {
            tasks.spawn(maintenance::reencode::run(
                cache(),
                scale_down,
                limiter.clone(),
            ));
        }
        tasks.spawn(maintenance::protect::run(cache()));
        tasks.spawn(maintenance::spread::run(cache(), limiter.clone()));
        tasks.spawn(maintenance::rebalance::run(cache(), queue(), limiter));
        tasks.spawn(maintenance::scale_up::run(cache()));
        tasks.spawn(maintenance::scale_down::run(cache(), scale_down));
        tasks.spawn(maintenance::pool_deletion::run(cache()));
        tasks.spawn(maintenance::scrub::run(
            cache(),
            settings.scrub_bytes_per_second,
        ));
    }

    fn limiter(&self, rate: Rate) -> RateLimiter {
        RateLimiter::new(self.metrics().clone(), self.pace().clone(), rate)
    }

    /// Runs as many loops of repair and evacuation as the pool needs. Never returns.
    async fn restore_redundancy(self, settings: MaintenanceSettings) {
        let repair = self.limiter(settings.repair_bytes_per_second);
        let evacuation = self.limiter(settings.evacuation_bytes_per_second);
        let queue = self.repair_queue();
        let mut loops = BackgroundTasks::default();
        let mut requests_before = 0;
        loop {
            let members = self.nodes().members().all().into_iter();
            let capacity = members
                .filter(|member| member.class.is_memory())
                .map(|member| member.memory.capacity());
            let (hits, misses) = self.metrics().requests().reads();
            let requests = hits + misses + self.metrics().requests().writes();
            self.pace()
                .observe(capacity.sum(), requests != requests_before);
            requests_before = requests;

            let repairs = repair
                .concurrency(self.max_pool_transfers())
                .max(MIN_REPAIRS);
            while let Some(limiter) = repair.add_worker(repairs as u64) {
                loops.spawn(maintenance::repair::run(
                    self.clone(),
                    queue.clone(),
                    limiter,
                    settings.reencode_after,
                ));
            }
            let by_default = self.pace().factor().clamp(EVACUATIONS.0, EVACUATIONS.1);
            while let Some(limiter) =
                evacuation.add_worker(settings.evacuations.unwrap_or(by_default))
            {
                loops.spawn(maintenance::evacuation::run(
                    self.clone(),
                    queue.clone(),
                    limiter,
                ));
            }
            time::sleep(clock::until_tick(PACE_INTERVAL)).await;
        }
    }

    /// Spawns the tasks that move values between classes of nodes and the backing store.
    pub fn spawn_tiers(&self, tasks: &mut BackgroundTasks, options: &TierOptions) -> TierShutdown {
        tiers::start(tasks, options, self)
    }
}
