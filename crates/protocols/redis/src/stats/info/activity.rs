//! The `INFO` sections that count activity: commands, errors, latency and CPU time.

use std::time::Duration;

use infinicache_daemon::processor;

use super::{lines::Lines, report::InfoReport, server_stats::CommandSummary};

pub(super) fn stats(report: &InfoReport<'_>, lines: &mut Lines) {
    let (stats, rates) = (&report.reading.stats, &report.reading.rates);
    let kilobytes = |bytes: f64| format!("{:.2}", bytes / 1024.0);
    lines.put("total_connections_received", stats.connections_total);
    lines.put("total_commands_processed", stats.commands_total);
    lines.put("instantaneous_ops_per_sec", rates.commands.round());
    lines.put("total_net_input_bytes", stats.input_bytes_total);
    lines.put("total_net_output_bytes", stats.output_bytes_total);
    lines.put("instantaneous_input_kbps", kilobytes(rates.input_bytes));
    lines.put("instantaneous_output_kbps", kilobytes(rates.output_bytes));
    lines.put("rejected_connections", stats.connections_refused_total);
    lines.put("expired_keys", stats.expired_total);
    lines.put("evicted_keys", stats.evicted_total);
    lines.put("lost_keys", stats.lost_total);
    lines.put("keyspace_hits", stats.hits_total);
    lines.put("keyspace_misses", stats.misses_total);
    lines.put("total_error_replies", stats.errors_total);
    lines.zeros(&[
        "total_net_repl_input_bytes",
        "total_net_repl_output_bytes",
        "instantaneous_input_repl_kbps",
        "instantaneous_output_repl_kbps",
        "sync_full",
        "sync_partial_ok",
        "sync_partial_err",
        "expired_stale_perc",
        "expired_time_cap_reached_count",
        "expire_cycle_cpu_milliseconds",
        "evicted_clients",
        "total_eviction_exceeded_time",
        "current_eviction_exceeded_time",
        "pubsub_channels",
        "pubsub_patterns",
        "pubsubshard_channels",
        "latest_fork_usec",
        "total_forks",
        "migrate_cached_sockets",
        "slave_expires_tracked_keys",
        "active_defrag_hits",
        "active_defrag_misses",
        "active_defrag_key_hits",
        "active_defrag_key_misses",
        "total_active_defrag_time",
        "current_active_defrag_time",
        "tracking_total_keys",
        "tracking_total_items",
        "tracking_total_prefixes",
        "unexpected_error_replies",
        "dump_payload_sanitizations",
    ]);
}

pub(super) fn cpu(_: &InfoReport<'_>, lines: &mut Lines) {
    let used = processor::used();
    let seconds = |used: Duration| format!("{:.6}", used.as_secs_f64());
    lines.put("used_cpu_sys", seconds(used.system));
    lines.put("used_cpu_user", seconds(used.user));
    lines.put("used_cpu_sys_children", "0.000000");
    lines.put("used_cpu_user_children", "0.000000");
}

pub(super) fn command_stats(report: &InfoReport<'_>, lines: &mut Lines) {
    for command in &report.commands {
        let CommandSummary {
            name,
            calls,
            microseconds,
            rejected,
            failed,
            ..
        } = command;
        let per_call = *microseconds as f64 / (*calls).max(1) as f64;
        let fields = format_args!(
            "calls={calls},usec={microseconds},usec_per_call={per_call:.2},\
             rejected_calls={rejected},failed_calls={failed}"
        );
        lines.put(format_args!("cmdstat_{name}"), fields);
    }
}

pub(super) fn error_stats(report: &InfoReport<'_>, lines: &mut Lines) {
    for (code, count) in &report.errors {
        // Scripts can choose the error code. As in Redis, it must not be able to end the field name
        // or start a section.
        let code = code.replace([':', '#', '\r', '\n'], "_");
        lines.put(
            format_args!("errorstat_{code}"),
            format_args!("count={count}"),
        );
    }
}

pub(super) fn latency_stats(report: &InfoReport<'_>, lines: &mut Lines) {
    for command in report.commands.iter().filter(|command| command.calls > 0) {
        let [p50, p99, p999] = command.percentiles;
        let fields = format_args!("p50={p50}.000,p99={p99}.000,p99.9={p999}.000");
        lines.put(
            format_args!("latency_percentiles_usec_{}", command.name),
            fields,
        );
    }
}
