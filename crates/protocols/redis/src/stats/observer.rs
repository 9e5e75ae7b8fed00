//! Counts what Redis clients do, for metrics and `INFO`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use infinicache_cache::{Cache, Closed};
use infinicache_daemon::memory;
use infinicache_host::clock;
use infinicache_wire::cache_report::OriginReport;
use tracing::debug;

use super::{
    info::{ClientLimits, ServerStats},
    last_use::LastUse,
    metrics::Metrics,
    record::{CommandRecord, CommandResult},
    statistics::CommandStatistics,
};

/// The counters of Redis client activity.
pub(crate) struct RedisObserver {
    cache: Cache,
    metrics: Arc<Metrics>,
    since: Instant,
    port: u16,
    limits: ClientLimits,
    connections: AtomicU64,
    refused: AtomicU64,
    commands: AtomicU64,
    errors: AtomicU64,
    statistics: CommandStatistics,
}

impl RedisObserver {
    pub(crate) fn new(
        cache: Cache,
        metrics: Arc<Metrics>,
        port: u16,
        limits: ClientLimits,
    ) -> Self {
        Self {
            cache,
            metrics,
            since: clock::now(),
            port,
            limits,
            connections: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            commands: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            statistics: CommandStatistics::default(),
        }
    }

    /// Counts an accepted connection.
    pub(crate) fn connection_opened(&self) {
        self.connections.fetch_add(1, Relaxed);
        self.metrics.connections.inc();
    }

    /// Counts the end of an accepted connection.
    pub(crate) fn connection_closed(&self) {
        self.metrics.connections.dec();
    }

    /// Counts a connection that was refused because there are too many.
    pub(crate) fn connection_refused(&self) {
        self.refused.fetch_add(1, Relaxed);
        self.metrics.record_closed("too_many");
    }

    /// Counts commands that were answered.
    pub(crate) fn commands(&self, answered: &[CommandRecord]) {
        self.commands.fetch_add(answered.len() as u64, Relaxed);
        let errors = answered.iter().filter(|it| it.result != CommandResult::Ok);
        self.errors.fetch_add(errors.count() as u64, Relaxed);
        self.statistics.count(answered);
        self.metrics.record_commands(answered);
        let reads = |hit| answered.iter().filter(|it| it.hit == Some(hit)).count() as u64;
        self.cache.record_reads(reads(true), reads(false));
    }

    /// Returns the idle timer, which is held while the cache is in use.
    pub(crate) fn last_use(&self) -> &LastUse {
        self.metrics.last_use()
    }

    /// Counts a reply whose value could not be read after its length was sent.
    pub(crate) fn aborted_reply(&self) {
        self.metrics.record_closed("aborted_reply");
    }

    /// Counts a denied `command`, `key` or `channel`, or a failed authentication (`auth`).
    pub(crate) fn denied(&self, reason: &'static str) {
        self.metrics.record_denied(reason);
    }

    /// Counts a connection that was dropped because its peer stalled, was idle or vanished.
    pub(crate) fn dropped(&self, reason: &'static str) {
        debug!(reason, "connection dropped");
        self.metrics.record_closed(reason);
    }

    /// Returns the statistics of each command.
    pub(crate) fn statistics(&self) -> &CommandStatistics {
        &self.statistics
    }

    /// Limits the total size of values to `bytes`. 0 removes the limit.
    pub(crate) fn limit_memory(&self, bytes: u64) {
        self.cache.set_memory_limit((bytes > 0).then_some(bytes));
    }

    /// Returns whether the memory limit is too low for any value.
    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.cache.rejects_all_writes()
    }

    /// Returns the statistics that `INFO` and `CONFIG GET` report.
    pub(crate) fn stats(&self) -> ServerStats {
        let usage = self.cache.usage();
        ServerStats {
            uptime: clock::now() - self.since,
            port: self.port,
            clients: u64::try_from(self.metrics.connections.get()).unwrap_or(0),
            limits: self.limits,
            connections_total: self.connections.load(Relaxed),
            connections_refused_total: self.refused.load(Relaxed),
            commands_total: self.commands.load(Relaxed),
            errors_total: self.errors.load(Relaxed),
            input_bytes_total: usage.bytes_in,
            output_bytes_total: usage.bytes_out,
            hits_total: usage.hits,
            misses_total: usage.misses,
            lost_total: usage.lost,
            expired_total: usage.expired,
            evicted_total: usage.evicted,
            databases: usage.databases,
            tenants: self.cache.tenants(),
            memory_limit: usage.memory_limit,
            used_bytes: usage.used_bytes,
            capacity_bytes: usage.capacity_bytes,
            max_content_bytes: self.cache.room().max_room(),
            configured_room_bytes: self.cache.room().advice().configured_room,
            resident_bytes: memory::resident_bytes(),
            nodes: usage
                .nodes
                .map(|(state, count)| (state.as_str(), count))
                .to_vec(),
            loading: self.cache.check_open() == Err(Closed::Loading),
            classes: usage.classes,
            store: usage.store,
            parked: usage.parked,
            origins: usage.origins,
            mirrors: OriginReport::default().with_mirrors(&usage.collections),
            failing_disks: usage.failing_disks,
            hot_cache: usage.hot_cache,
            policies: usage.policies,
            origin_failures: self.cache.policies().origin_failures(),
        }
    }
}
