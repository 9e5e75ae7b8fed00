//! Derives the settings of the pool, the cache and the Redis server from the configuration.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use infinicache_cache::{MaintenanceSettings, Policies, Rate, ScaleDownPolicy};
use infinicache_erasure::Code;
use infinicache_host::{fail_point, random, watch};
use infinicache_membership::{Epoch, prepare::PrepareTimeouts};
use infinicache_platform::witness::Witness;
use infinicache_pool::{LifecycleTimings, PoolClock};
use infinicache_redis::{ClientLimits, PlainAccess, ServerConfig};
use infinicache_store::{Log, StoreMetrics};
use infinicache_wire::{
    RunId, Secret,
    compose::{MAX_COMPOSED_BYTES, MAX_VALUE_BYTES},
};

use super::term::Term;
use crate::config::{Config, Predecessor};

/// The time allowed for placing a write, in addition to the wake deadline.
const PLACEMENT_MARGIN: Duration = Duration::from_secs(3);

/// How long a new leader with configured nodes waits for discovery to report the others.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long replaced members may take to connect to a new leader at the previous one's address.
const STRAGGLER_GRACE: Duration = Duration::from_secs(1);

/// How long replaced members may take to connect if they find the leader through DNS. Resolvers
/// cache a missing name for several seconds, and attempts may be five seconds apart.
const STRAGGLER_GRACE_WITH_DNS: Duration = Duration::from_secs(12);

/// How long a replica that takes over waits for members that no value depends on.
const FAILOVER_RECOVERY_DEADLINE: Duration = Duration::from_secs(3);

/// How long clients may take to finish while a leader hands over to a peer.
const HANDOVER_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long emptying a surplus node may take.
const SCALE_DOWN_DRAIN_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the epoch for a new leader. It exceeds all previous ones unless the clock is behind.
pub(super) fn epoch(clock: &PoolClock) -> anyhow::Result<Epoch> {
    if fail_point("distinct_epochs") {
        return Ok(Epoch::new(1, 0));
    }
    let bits = random::u32().context("cannot generate random numbers")?;
    Ok(Epoch::new(clock.unix_ms(), bits as u16))
}

/// Returns a random ID that distinguishes this leader or replica from all others.
pub(crate) fn random_run_id() -> anyhow::Result<RunId> {
    let mut bits = [0; 16];
    random::fill(&mut bits).context("cannot generate random numbers")?;
    Ok(RunId(u128::from_le_bytes(bits)))
}

/// Returns the pool's settings. Nodes connect to `advertise`. `witness` is set if the proxy has
/// peers.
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
        run: random_run_id()?,
        parity: code.parity(),
        // A backlog survives a host only if the other hosts can elect a leader.
        survive_host: config.survive_host
            || config
                .tiers
                .write_back
                .iter()
                .any(|(_, bucket)| bucket.must_survive_host),
        lease: config.lease,
        lifetimes: config.sessions.lifetimes()?,
        clock,
        witness,
        encrypt_links: config.tls.encrypt_links,
    })
}

/// Returns the timings of node lifecycles.
fn timing(config: &Config) -> LifecycleTimings {
    let lost_after = config.node_lost_after;
    LifecycleTimings {
        // Several pings may be late or lost before the lease expires.
        ping_every: (config.lease / 6).min(Duration::from_secs(1)),
        lost_after,
        dead_after: config.node_dead_after.max(lost_after),
        // Leave time to ping an unresponsive node before it is declared lost.
        preflight_freshness: config.preflight_freshness.min(lost_after / 2),
        wake_deadline: config.wake_deadline,
        wake_backoff: Duration::from_millis(500),
        // Allow three attempts before Knative stops the node.
        keep_awake_every: config.node_idle_window / 3,
    }
}

/// Returns the cache's settings. A proxy without peers has no `term`.
pub(super) fn cache(
    config: &Config,
    code: Code,
    epoch: Epoch,
    term: Option<&Term>,
    metrics: &StoreMetrics,
) -> anyhow::Result<infinicache_cache::Settings> {
    Ok(infinicache_cache::Settings {
        policies: Policies::load(&config.tiers, code, metrics)?,
        log: config
            .tiers
            .bucket()?
            .map(|bucket| Log::new(bucket, metrics)),
        store_metrics: metrics.clone(),
        buffer_bytes: usize::try_from(config.buffer_bytes.0)?,
        proxies: term.map_or_else(|| watch::channel(Vec::new()).1, |it| it.proxies.clone()),
        peer_format: term.map_or_else(|| watch::channel(u8::MAX).1, |it| it.peer_format.clone()),
        code,
        max_object_bytes: max_value_bytes(config),
        max_composed_bytes: config
            .max_object_bytes
            .map_or(MAX_COMPOSED_BYTES, |limit| limit.0),
        epoch,
        presumed_capacity: config.node_memory.0,
        min_nodes: config.min_nodes,
        survive_host: config.survive_host,
        scale_up_wait: config.scale_up_wait,
        place_deadline: config.wake_deadline + PLACEMENT_MARGIN,
        small_value_bytes: config.small_value_max.0,
        hot_cache: term.map_or_else(|| config.hot_cache.create(), |it| it.hot_cache.clone()),
    })
}

/// Returns the timeouts of the prepare phase, or `None` if there was no previous leader. With peers
/// the deadline is shorter, because their clients are waiting.
pub(super) fn prepare_timeouts(config: &Config, has_peers: bool) -> Option<PrepareTimeouts> {
    let (lease, straggler_grace) = match config.predecessor {
        Predecessor::None => return None,
        Predecessor::Dead => (None, STRAGGLER_GRACE),
        Predecessor::Unknown => (Some(config.lease), STRAGGLER_GRACE_WITH_DNS),
    };
    Some(PrepareTimeouts {
        lease: lease.filter(|_| !fail_point("lease_waited_out")),
        straggler_grace: config.straggler_deadline.unwrap_or(straggler_grace),
        deadline: if has_peers {
            config.recovery_deadline.min(FAILOVER_RECOVERY_DEADLINE)
        } else {
            config.recovery_deadline
        },
        longest_deadline: config.recovery_deadline,
        dead_after: config.node_dead_after.max(config.recovery_deadline),
        leader_lease: config.lease,
    })
}

/// Returns how long recovery waits for the first list of nodes, or `None` without discovery.
pub(super) fn discovery_timeout(config: &Config) -> Option<Duration> {
    // Without any known node there is nothing to query, so wait indefinitely.
    let known = !config.nodes.is_empty();
    let timeout = if known {
        DISCOVERY_TIMEOUT
    } else {
        Duration::MAX
    };
    config.discovery.is_on().then_some(timeout)
}

/// Returns the settings of background maintenance.
pub(super) fn maintenance(config: &Config) -> MaintenanceSettings {
    MaintenanceSettings {
        repair_bytes_per_second: Rate::new(config.repair_bytes_per_second, 256 << 20),
        reencode_after: config.reencode_after,
        evacuations: config.evacuations,
        evacuation_bytes_per_second: Rate::new(config.evacuation_bytes_per_second, 2 << 30),
        rebalance_bytes_per_second: Rate::new(config.rebalance_bytes_per_second, 256 << 20),
        scrub_bytes_per_second: Rate::new(config.scrub_bytes_per_second, 1 << 20),
        scale_down: ScaleDownPolicy {
            low_percent: config.consolidate_below.into(),
            delay: config.consolidate_after,
            drain_timeout: SCALE_DOWN_DRAIN_TIMEOUT,
        },
    }
}

/// Returns the Redis server's settings. With peers the drain timeout is shorter, because their
/// clients wait until this leader's have finished.
pub(super) fn server(config: &Config, max_connections: usize, has_peers: bool) -> ServerConfig {
    let defaults = ServerConfig::default();
    ServerConfig {
        max_connections,
        ports: config.client_ports(),
        timeouts: config.client_timeouts(),
        has_peers,
        plain_access: match (config.tls.encrypt_links.is_required(), config.tls.tls_port) {
            (false, _) => PlainAccess::Everyone,
            (true, None) => PlainAccess::Clients,
            (true, Some(_)) => PlainAccess::Nobody,
        },
        drain_timeout: if has_peers {
            HANDOVER_DRAIN_TIMEOUT
        } else {
            defaults.drain_timeout
        },
    }
}

/// Returns the client limits that `INFO` and `CONFIG` report.
pub(super) fn client_limits(config: &Config, max_connections: usize) -> ClientLimits {
    ClientLimits {
        max_object_bytes: max_value_bytes(config),
        max_clients: max_connections as u64,
        idle_timeout: config.idle_timeout,
        keepalive: config.tcp_keepalive,
    }
}

fn max_value_bytes(config: &Config) -> u64 {
    config
        .max_object_bytes
        .map_or(MAX_VALUE_BYTES, |limit| limit.0)
}
