//! The `INFO` sections that describe current state: server, clients, memory, nodes and keyspace.

use infinicache_cache::{KeyCount, TenantUsage};
use infinicache_daemon::memory as machine;

use super::{
    lines::Lines,
    report::{InfoReport, REDIS_VERSION},
    server_stats::ServerStats,
};

pub(super) fn server(report: &InfoReport<'_>, lines: &mut Lines) {
    let ServerStats { uptime, port, .. } = report.reading.stats;
    lines.put("redis_version", REDIS_VERSION);
    lines.put("redis_git_sha1", "00000000");
    lines.put("redis_git_dirty", 0);
    lines.put("redis_build_id", env!("CARGO_PKG_VERSION"));
    lines.put("redis_mode", "standalone");
    lines.put("infinicache_version", env!("CARGO_PKG_VERSION"));
    lines.put("os", std::env::consts::OS);
    lines.put("arch_bits", usize::BITS);
    lines.put("process_id", std::process::id());
    lines.put("process_supervised", "no");
    lines.put("run_id", report.run_id);
    lines.put("tcp_port", port);
    lines.put("server_time_usec", report.now * 1_000);
    lines.put("uptime_in_seconds", uptime.as_secs());
    lines.put("uptime_in_days", uptime.as_secs() / (24 * 60 * 60));
    lines.put("config_file", "");
    lines.put("io_threads_active", 0);
}

pub(super) fn clients(report: &InfoReport<'_>, lines: &mut Lines) {
    let stats = &report.reading.stats;
    lines.put("connected_clients", stats.clients);
    lines.put("cluster_connections", 0);
    lines.put("maxclients", stats.limits.max_clients);
    lines.put("blocked_clients", report.blocked_clients);
    lines.put("tracking_clients", report.tracking_clients);
    lines.zeros(&[
        "client_recent_max_input_buffer",
        "client_recent_max_output_buffer",
        "clients_in_timeout_table",
        "total_blocking_keys",
        "total_blocking_keys_on_nokey",
    ]);
}

pub(super) fn memory(report: &InfoReport<'_>, lines: &mut Lines) {
    let stats = &report.reading.stats;
    lines.bytes("used_memory", stats.used_bytes);
    lines.bytes("used_memory_rss", stats.resident_bytes);
    lines.bytes("used_memory_peak", report.reading.peak_used_bytes);
    lines.put("used_memory_dataset", stats.used_bytes);
    lines.bytes("total_system_memory", machine::machine_bytes());
    lines.bytes("maxmemory", stats.max_memory());
    lines.put("maxmemory_policy", "allkeys-lru");
    lines.put("mem_allocator", "jemalloc");
    let (scripts, bytes) = report.scripts;
    lines.put("number_of_cached_scripts", scripts);
    lines.put("used_memory_scripts_eval", bytes);
    lines.bytes("used_memory_lua", 0);
    lines.bytes("used_memory_vm_total", 0);
    lines.bytes("used_memory_scripts", bytes);
    lines.zeros(&[
        "used_memory_overhead",
        "used_memory_startup",
        "used_memory_vm_eval",
        "number_of_functions",
        "number_of_libraries",
        "used_memory_vm_functions",
        "used_memory_functions",
        "mem_not_counted_for_evict",
        "mem_replication_backlog",
        "mem_total_replication_buffers",
        "mem_clients_slaves",
        "mem_clients_normal",
        "mem_cluster_links",
        "mem_aof_buffer",
        "active_defrag_running",
        "lazyfree_pending_objects",
        "lazyfreed_objects",
    ]);
}

pub(super) fn persistence(report: &InfoReport<'_>, lines: &mut Lines) {
    let started = (report.now / 1_000).saturating_sub(report.reading.stats.uptime.as_secs());
    lines.put("loading", u8::from(report.reading.stats.loading));
    // Matches the reply to `LASTSAVE`.
    lines.put("rdb_last_save_time", started);
    for (name, value) in [
        ("rdb_last_bgsave_status", "ok"),
        ("rdb_last_bgsave_time_sec", "-1"),
        ("rdb_current_bgsave_time_sec", "-1"),
        ("aof_last_rewrite_time_sec", "-1"),
        ("aof_current_rewrite_time_sec", "-1"),
        ("aof_last_bgrewrite_status", "ok"),
        ("aof_last_write_status", "ok"),
    ] {
        lines.put(name, value);
    }
    lines.zeros(&[
        "async_loading",
        "current_cow_peak",
        "current_cow_size",
        "current_cow_size_age",
        "current_fork_perc",
        "current_save_keys_processed",
        "current_save_keys_total",
        "rdb_changes_since_last_save",
        "rdb_bgsave_in_progress",
        "rdb_saves",
        "rdb_last_cow_size",
        "rdb_last_load_keys_expired",
        "rdb_last_load_keys_loaded",
        "aof_enabled",
        "aof_rewrite_in_progress",
        "aof_rewrite_scheduled",
        "aof_rewrites",
        "aof_rewrites_consecutive_failures",
        "aof_last_cow_size",
        "module_fork_in_progress",
        "module_fork_last_cow_size",
    ]);
}

pub(super) fn replication(report: &InfoReport<'_>, lines: &mut Lines) {
    lines.put("role", "master");
    lines.put("connected_slaves", 0);
    lines.put("master_failover_state", "no-failover");
    lines.put("master_replid", report.run_id);
    lines.put("master_replid2", "0".repeat(40));
    lines.put("master_repl_offset", 0);
    lines.put("second_repl_offset", -1);
    lines.zeros(&[
        "repl_backlog_active",
        "repl_backlog_size",
        "repl_backlog_first_byte_offset",
        "repl_backlog_histlen",
    ]);
}

pub(super) fn cluster(_: &InfoReport<'_>, lines: &mut Lines) {
    lines.put("cluster_enabled", 0);
}

pub(super) fn nodes(report: &InfoReport<'_>, lines: &mut Lines) {
    for (state, count) in &report.reading.stats.nodes {
        lines.put(format_args!("nodes_{state}"), count);
    }
}

pub(super) fn keyspace(report: &InfoReport<'_>, lines: &mut Lines) {
    let databases = report.reading.stats.databases.iter().enumerate();
    for (number, KeyCount { keys, expiring }) in databases.filter(|(_, count)| count.keys > 0) {
        let fields = format_args!("keys={keys},expires={expiring},avg_ttl=0");
        lines.put(format_args!("db{number}"), fields);
    }
}

pub(super) fn tenants(report: &InfoReport<'_>, lines: &mut Lines) {
    let tenants = report.reading.stats.tenants.iter().enumerate();
    for (
        number,
        TenantUsage {
            prefix,
            tally,
            quota,
        },
    ) in tenants
    {
        let (prefix, quota) = (prefix.as_str(), quota.unwrap_or(0));
        let (keys, bytes, evicted) = (tally.keys(), tally.bytes, tally.evicted);
        let fields = format_args!(
            "prefix={prefix},keys={keys},bytes={bytes},quota={quota},evicted={evicted}"
        );
        lines.put(format_args!("tenant{number}"), fields);
    }
}

pub(super) fn tiers(report: &InfoReport<'_>, lines: &mut Lines) {
    let stats = &report.reading.stats;
    lines.put("store_enabled", u8::from(stats.store.is_some()));
    if let Some(store) = &stats.store {
        lines.put(
            "store_status",
            if store.failure.is_none() { "ok" } else { "err" },
        );
        lines.put("backed_up_keys", store.objects);
        lines.bytes("backed_up_bytes", store.bytes);
        lines.put("backup_lag_seconds", store.lag_seconds);
    }
    lines.put("parked_keys", stats.parked);
    lines.put("max_content_bytes", stats.max_content_bytes);
    if let Some(bytes) = stats.configured_room_bytes {
        lines.put("configured_room_bytes", bytes);
    }
    let origins = &stats.origins;
    for (name, count) in [
        ("hot_cache_bytes", stats.hot_cache.bytes),
        ("hot_cache_capacity_bytes", stats.hot_cache.capacity),
        ("hot_cache_hit_bytes", stats.hot_cache.hit_bytes),
        ("hot_cache_miss_bytes", stats.hot_cache.miss_bytes),
        ("origin_hits", origins.hits),
        ("origin_misses", origins.misses),
        ("origin_hit_bytes", origins.hit_bytes),
        ("origin_miss_bytes", origins.miss_bytes),
        ("origin_fetched_bytes", origins.fetched_bytes),
        ("origin_errors", origins.errors),
        ("origin_revalidations", origins.revalidations),
        ("origin_stale_reads", origins.stale_reads),
        ("mirror_hit_bytes", stats.mirrors.hit_bytes),
        ("mirror_miss_bytes", stats.mirrors.miss_bytes),
        ("mirror_fetched_bytes", stats.mirrors.fetched_bytes),
    ] {
        lines.put(name, count);
    }
    if !stats.failing_disks.is_empty() {
        lines.put("failing_disks", stats.failing_disks.join(","));
    }
    for it in &stats.classes {
        lines.put(
            format_args!("class_{}", it.class),
            format_args!(
                "nodes={},used={},capacity={}",
                it.nodes, it.used, it.capacity
            ),
        );
    }
    for (number, policy) in stats.policies.iter().enumerate() {
        // Clients expect the format `name=value,name=value`.
        let fields = policy.to_string().replace(',', "%2C").replace(' ', ",");
        lines.put(
            format_args!("policy{number}"),
            format_args!("keys={fields}"),
        );
    }
    let field = |text: &str| text.replace(',', "%2C").replace(char::is_control, " ");
    for (number, (keys, error)) in stats.origin_failures.iter().enumerate() {
        lines.put(
            format_args!("origin_failure{number}"),
            format_args!("keys={},error={}", field(keys), field(error)),
        );
    }
}
