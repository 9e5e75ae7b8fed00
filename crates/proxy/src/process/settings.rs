//! What the parts of the process are set to, by its configuration.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use infinicache_cache::{MaintenanceSettings, Policies, Policy};
use infinicache_connection::Timeouts;
use infinicache_erasure::Code;
use infinicache_host::{fail_point, random, watch};
use infinicache_membership::{Epoch, prepare::PrepareTimeouts};
use infinicache_platform::witness::Witness;
use infinicache_pool::{LifecycleTimings, PoolClock};
use infinicache_redis::{ClientLimits, ServerConfig};
use infinicache_tiers::{Log, TierMetrics};
use infinicache_wire::{RunId, Secret, control::ProxyStatus};

use crate::config::{Config, Predecessor};

/// How much longer than a wake placing a write may take.
const PLACING: Duration = Duration::from_secs(3);

/// How long a new run that knows some nodes waits for the platform to tell of the others.
const FIRST_LOOK: Duration = Duration::from_secs(10);

/// How long members that were replaced may take to dial a new run that is where the last one was.
const STRAGGLING: Duration = Duration::from_secs(1);

/// The same where a name leads to the run: that there is none is believed for some seconds by those
/// who give out names, and there may be five seconds between one attempt and the next.
const STRAGGLING_BY_NAME: Duration = Duration::from_secs(12);

/// How long a replica that takes over waits for members that values can do without.
const FIRST_DEADLINE: Duration = Duration::from_secs(3);

/// How long clients of a replica may take to finish that hands over.
const HANDING_OVER: Duration = Duration::from_secs(5);

/// How long a node that is one too many may take to be empty.
const EMPTYING: Duration = Duration::from_secs(300);

/// The epoch of this run, above those of all before it as far as clocks tell.
pub(super) fn epoch(clock: &PoolClock) -> anyhow::Result<Epoch> {
    if fail_point("distinct_epochs") {
        return Ok(Epoch::new(1, 0));
    }
    let bits = random::u32().context("no source of random numbers")?;
    Ok(Epoch::new(clock.unix_ms(), bits as u16))
}

/// What tells this process from any other run of the proxy.
fn run() -> anyhow::Result<RunId> {
    let mut bits = [0; 16];
    random::fill(&mut bits).context("no source of random numbers")?;
    Ok(RunId(u128::from_le_bytes(bits)))
}

/// How the pool deals with its nodes, which dial `advertise`. Beside other proxies there is a
/// `witness`.
pub(super) fn pool(
    config: &Config,
    code: Code,
    secret: &Secret,
    advertise: String,
    witness: Option<Arc<dyn Witness>>,
) -> anyhow::Result<infinicache_pool::Settings> {
    let clock = PoolClock::default();
    Ok(infinicache_pool::Settings {
        timing: timing(config),
        secret: secret.clone(),
        advertise,
        epoch: epoch(&clock)?,
        run: run()?,
        parity: code.parity(),
        lease: config.lease,
        lifetimes: config.sessions.lifetimes()?,
        clock,
        witness,
    })
}

/// How the pool deals with its nodes, from what the platform does with them.
fn timing(config: &Config) -> LifecycleTimings {
    let lost_after = config.node_lost_after;
    LifecycleTimings {
        // Some may be late, or lost, before the lease is.
        ping_every: (config.lease / 6).min(Duration::from_secs(1)),
        lost_after,
        dead_after: config.node_dead_after.max(lost_after),
        // There has to be time to ask a silent node before it is lost.
        preflight_freshness: config.preflight_freshness.min(lost_after / 2),
        wake_deadline: config.wake_deadline,
        wake_backoff: Duration::from_millis(500),
        // Three tries before the platform's window ends.
        keep_awake_every: config.node_idle_window / 3,
    }
}

/// How the cache is set up, which tells of all `proxies`.
pub(super) fn cache(
    config: &Config,
    code: Code,
    epoch: Epoch,
    proxies: watch::Receiver<Vec<ProxyStatus>>,
) -> anyhow::Result<infinicache_cache::Settings> {
    let metrics = &TierMetrics::default();
    Ok(infinicache_cache::Settings {
        policies: Policies::load(&config.tiers, code, metrics)?,
        log: config
            .tiers
            .bucket()?
            .map(|bucket| Log::new(bucket, metrics)),
        tier_metrics: metrics.clone(),
        buffer_bytes: usize::try_from(config.buffer_bytes.0)?,
        proxies,
        code,
        max_object_bytes: config.max_object_bytes.0,
        epoch,
        presumed_capacity: config.node_memory.0,
        min_nodes: config.min_nodes,
        scale_up_wait: config.scale_up_wait,
        place_deadline: config.wake_deadline + PLACING,
        small_value: config.small_value_max.0,
        hot_cache_bytes: config.small_values_bytes.0,
    })
}

/// How long a run before this one is to be reckoned with; `None` if there was none.
/// Clients of other proxies are waiting, if there are some.
pub(super) fn prepare_timeouts(config: &Config, beside_others: bool) -> Option<PrepareTimeouts> {
    let (lease, straggler_grace) = match config.predecessor {
        Predecessor::None => return None,
        Predecessor::Dead => (None, STRAGGLING),
        Predecessor::Unknown => (Some(config.lease), STRAGGLING_BY_NAME),
    };
    Some(PrepareTimeouts {
        lease: lease.filter(|_| !fail_point("lease_waited_out")),
        straggler_grace: config.straggler_deadline.unwrap_or(straggler_grace),
        deadline: if beside_others {
            config.recovery_deadline.min(FIRST_DEADLINE)
        } else {
            config.recovery_deadline
        },
        longest_deadline: config.recovery_deadline,
        dead_after: config.node_dead_after.max(config.recovery_deadline),
        leader_lease: config.lease,
        // If there are none, the witness says so, and nodes are not asked.
        has_members: beside_others,
    })
}

/// For how long the platform is asked first which nodes there are, if it is.
pub(super) fn first_look(config: &Config) -> Option<Duration> {
    // No member can be asked before one is known.
    let known = !config.nodes.is_empty();
    let first_look = if known { FIRST_LOOK } else { Duration::MAX };
    config.discovery.is_on().then_some(first_look)
}

/// Returns the settings of background maintenance.
pub(super) fn maintenance(config: &Config) -> MaintenanceSettings {
    MaintenanceSettings {
        repair_bytes_per_second: config.repair_bytes_per_second.0,
        reencode_after: config.reencode_after,
        evacuations: config.evacuations,
        evacuation_bytes_per_second: config.evacuation_bytes_per_second.0,
        rebalance_bytes_per_second: config.rebalance_bytes_per_second.0,
        scrub_bytes_per_second: config.scrub_bytes_per_second.0,
        scale_down: Policy {
            low_percent: config.consolidate_below.into(),
            calm: config.consolidate_after,
            drain_timeout: EMPTYING,
        },
    }
}

/// How long clients may take.
pub(super) fn timeouts(config: &Config) -> Timeouts {
    Timeouts {
        stall: config.stall_timeout,
        idle: (!config.idle_timeout.is_zero()).then_some(config.idle_timeout),
    }
}

/// What the Redis port allows to so many clients. Those of other proxies wait for the end of them, if
/// there are some.
pub(super) fn server(config: &Config, max_connections: usize, beside_others: bool) -> ServerConfig {
    let usual = ServerConfig::default();
    ServerConfig {
        max_connections,
        timeouts: timeouts(config),
        has_peers: beside_others,
        drain_timeout: if beside_others {
            HANDING_OVER
        } else {
            usual.drain_timeout
        },
    }
}

/// The same, as `INFO` and `CONFIG` tell of it.
pub(super) fn client_limits(config: &Config, max_connections: usize) -> ClientLimits {
    ClientLimits {
        max_object_bytes: config.max_object_bytes.0,
        max_clients: max_connections as u64,
        idle_timeout: config.idle_timeout,
        keepalive: config.tcp_keepalive,
    }
}
