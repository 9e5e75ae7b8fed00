//! The figures of `INFO`, as the proxy has them.

use std::time::Duration;

use infinicache_cache::{Database, KeyCount, Prefix, TenantUsage};
use infinicache_tiers::policy::KeyPolicy;
use infinicache_wire::{cache_report::StoreReport, control::ClassUsage};

/// The figures of `INFO`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Figures {
    pub(crate) uptime: Duration,
    /// The Redis port.
    pub(crate) port: u16,
    pub(crate) clients: u64,
    pub(crate) limits: ClientLimits,
    pub(crate) connections_total: u64,
    pub(crate) connections_refused_total: u64,
    pub(crate) commands_total: u64,
    pub(crate) errors_total: u64,
    /// Bytes of values that came in, and that went out.
    pub(crate) input_bytes_total: u64,
    pub(crate) output_bytes_total: u64,
    pub(crate) hits_total: u64,
    pub(crate) misses_total: u64,
    pub(crate) lost_total: u64,
    pub(crate) expired_total: u64,
    pub(crate) evicted_total: u64,
    /// By the number of the database.
    pub(crate) databases: [KeyCount; Database::COUNT],
    pub(crate) tenants: Vec<TenantUsage>,
    /// Bytes that clients let values have, if they set a limit.
    pub(crate) memory_limit: Option<u64>,
    /// Bytes that values and their parity take on the nodes, and that they may take.
    pub(crate) used_bytes: u64,
    pub(crate) capacity_bytes: u64,
    /// Bytes of this process that are in memory.
    pub(crate) resident_bytes: u64,
    /// Nodes by state, in the words of the pool.
    pub(crate) nodes: Vec<(&'static str, u64)>,
    /// Whether the proxy is still finding out what the nodes hold.
    pub(crate) loading: bool,
    pub(crate) classes: Vec<ClassUsage>,
    pub(crate) store: Option<StoreReport>,
    /// Objects that are on no node.
    pub(crate) parked: u64,
    pub(crate) policies: Vec<KeyPolicy>,
}

impl Figures {
    /// Redis's `maxmemory`.
    pub(crate) fn max_memory(&self) -> u64 {
        self.memory_limit.unwrap_or(self.capacity_bytes)
    }
}

/// How often a command was called, and how that went.
#[derive(Clone, Debug)]
pub(crate) struct CommandFigures {
    pub(crate) name: &'static str,
    /// Calls that were run.
    pub(crate) calls: u64,
    /// How long they took together.
    pub(crate) microseconds: u64,
    /// Calls that were refused without being run.
    pub(crate) rejected: u64,
    /// Calls that were answered with an error.
    pub(crate) failed: u64,
    /// Microseconds in which 50 %, 99 % and 99.9 % of them were done.
    pub(crate) percentiles: [u64; 3],
}

/// What clients may take.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientLimits {
    /// How many may be connected.
    pub max_clients: u64,
    /// How long they may ask for nothing; zero is for ever.
    pub idle_timeout: Duration,
    /// After how long a silence the system asks whether they are still there; zero is never.
    pub keepalive: Duration,
    /// The longest value, in bytes.
    pub max_object_bytes: u64,
}

impl Figures {
    /// The same as far as a client may know, whose names are behind this prefix.
    pub(crate) fn seen_by(mut self, prefix: &Prefix) -> Self {
        if !prefix.is_empty() {
            self.tenants.retain(|tenant| tenant.prefix == *prefix);
            let own = self.tenants.first().map(|tenant| tenant.tally.databases);
            self.policies.clear();
            self.databases = own.unwrap_or_default();
        }
        self
    }

    /// The same with what was counted since an earlier time.
    pub(crate) fn since(mut self, before: &Self) -> Self {
        for (total, before) in self.totals().into_iter().zip(before.clone().totals()) {
            *total = total.saturating_sub(*before);
        }
        self
    }

    /// What only grows.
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
