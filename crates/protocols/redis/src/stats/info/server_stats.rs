//! The statistics that `INFO` is rendered from.

use std::{collections::BTreeMap, time::Duration};

use infinicache_cache::{Database, KeyCount, Prefix, TenantUsage};
use infinicache_policy::KeyPolicy;
use infinicache_wire::{
    cache_report::{OriginReport, StoreReport},
    control::ClassUsage,
};

/// A snapshot of the counters and gauges of the server and the cache.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerStats {
    pub(crate) uptime: Duration,
    /// The Redis port.
    pub(crate) port: u16,
    pub(crate) clients: u64,
    pub(crate) limits: ClientLimits,
    pub(crate) connections_total: u64,
    pub(crate) connections_refused_total: u64,
    pub(crate) commands_total: u64,
    pub(crate) errors_total: u64,
    /// Bytes of values received. `output_bytes_total` counts those sent.
    pub(crate) input_bytes_total: u64,
    pub(crate) output_bytes_total: u64,
    pub(crate) hits_total: u64,
    pub(crate) misses_total: u64,
    pub(crate) lost_total: u64,
    pub(crate) expired_total: u64,
    pub(crate) evicted_total: u64,
    /// Indexed by database number.
    pub(crate) databases: [KeyCount; Database::COUNT],
    pub(crate) tenants: Vec<TenantUsage>,
    /// The limit set with `CONFIG SET maxmemory`, in bytes.
    pub(crate) memory_limit: Option<u64>,
    /// Bytes that values and their parity occupy on the nodes, out of `capacity_bytes`.
    pub(crate) used_bytes: u64,
    pub(crate) capacity_bytes: u64,
    /// Bytes of large values that fit once the pool has grown to its maximum.
    pub(crate) max_content_bytes: u64,
    /// Bytes that could be pinned with the configured sizes, if disk nodes have reported less.
    pub(crate) configured_room_bytes: Option<u64>,
    /// Resident set size of this process.
    pub(crate) resident_bytes: u64,
    /// Number of nodes in each state, by the pool's name for the state.
    pub(crate) nodes: Vec<(&'static str, u64)>,
    /// True while the proxy is recovering its catalog from the nodes.
    pub(crate) loading: bool,
    pub(crate) classes: Vec<ClassUsage>,
    pub(crate) store: Option<StoreReport>,
    /// Number of objects that are only in the backing store.
    pub(crate) parked: u64,
    pub(crate) origins: OriginReport,
    pub(crate) mirrors: OriginReport,
    /// Names of the nodes whose disk has had an error recently.
    pub(crate) failing_disks: Vec<String>,
    /// The size and the counters of the hot cache.
    pub(crate) hot_cache: infinicache_engine::HotCacheStats,
    pub(crate) policies: Vec<KeyPolicy>,
    /// The error of each origin that fails, by the pattern of its keys.
    pub(crate) origin_failures: BTreeMap<String, String>,
}

impl ServerStats {
    /// Returns the value of `maxmemory`: the configured limit, or else the capacity of the pool.
    pub(crate) fn max_memory(&self) -> u64 {
        self.memory_limit.unwrap_or(self.capacity_bytes)
    }
}

/// The call counts and latency of one command.
#[derive(Clone, Debug)]
pub(crate) struct CommandSummary {
    pub(crate) name: &'static str,
    /// Calls that were executed.
    pub(crate) calls: u64,
    /// Total execution time.
    pub(crate) microseconds: u64,
    /// Calls that were rejected before execution.
    pub(crate) rejected: u64,
    /// Calls that were executed and returned an error.
    pub(crate) failed: u64,
    /// The p50, p99 and p99.9 latencies, in microseconds.
    pub(crate) percentiles: [u64; 3],
}

/// Limits that apply to Redis clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientLimits {
    /// Maximum number of connected clients.
    pub max_clients: u64,
    /// Idle time after which a connection is closed; zero disables the timeout.
    pub idle_timeout: Duration,
    /// Idle time before TCP keepalive probes are sent; zero disables them.
    pub keepalive: Duration,
    /// Maximum size of a value, in bytes.
    pub max_object_bytes: u64,
}

impl ServerStats {
    /// Restricts the snapshot to what a client with this tenant `prefix` may see: its own keys and
    /// usage, and no policies. An empty prefix sees everything.
    pub(crate) fn seen_by(mut self, prefix: &Prefix) -> Self {
        if !prefix.is_empty() {
            self.tenants.retain(|tenant| tenant.prefix == *prefix);
            let own = self.tenants.first().map(|tenant| tenant.tally.databases);
            self.policies.clear();
            self.origin_failures.clear();
            self.databases = own.unwrap_or_default();
        }
        self
    }

    /// Subtracts the counters of the earlier snapshot `before`. Gauges are unchanged.
    pub(crate) fn since(mut self, before: &Self) -> Self {
        for (total, before) in self.totals().into_iter().zip(before.clone().totals()) {
            *total = total.saturating_sub(*before);
        }
        self
    }

    /// Returns the monotonic counters.
    fn totals(&mut self) -> [&mut u64; 11] {
        [
            &mut self.connections_total,
            &mut self.connections_refused_total,
            &mut self.commands_total,
            &mut self.errors_total,
            &mut self.input_bytes_total,
            &mut self.output_bytes_total,
            &mut self.hits_total,
            &mut self.misses_total,
            &mut self.lost_total,
            &mut self.expired_total,
            &mut self.evicted_total,
        ]
    }
}
