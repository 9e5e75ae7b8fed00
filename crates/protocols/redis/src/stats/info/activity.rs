//! What `INFO` tells of what was done.

use std::time::Duration;

use infinicache_daemon::processor;

use super::{figures::CommandFigures, lines::Lines, meter::Reading, report::Told};

pub(super) fn stats(told: &Told<'_>, lines: &mut Lines) {
    let Reading { figures, rates, .. } = &told.reading;
    let kilobytes = |bytes: f64| format!("{:.2}", bytes / 1024.0);
    lines.put("total_connections_received", figures.connections_total);
    lines.put("total_commands_processed", figures.commands_total);
    lines.put("instantaneous_ops_per_sec", rates.commands.round());
    lines.put("total_net_input_bytes", figures.input_bytes_total);
    lines.put("total_net_output_bytes", figures.output_bytes_total);
    lines.put("instantaneous_input_kbps", kilobytes(rates.input_bytes));
    lines.put("instantaneous_output_kbps", kilobytes(rates.output_bytes));
    lines.put("rejected_connections", figures.connections_refused_total);
    lines.put("expired_keys", figures.expired_total);
    lines.put("evicted_keys", figures.evicted_total);
    lines.put("lost_keys", figures.lost_total);
    lines.put("keyspace_hits", figures.hits_total);
    lines.put("keyspace_misses", figures.misses_total);
    lines.put("total_error_replies", figures.errors_total);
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

pub(super) fn cpu(_: &Told<'_>, lines: &mut Lines) {
    let used = processor::used();
    let seconds = |used: Duration| format!("{:.6}", used.as_secs_f64());
    lines.put("used_cpu_sys", seconds(used.system));
    lines.put("used_cpu_user", seconds(used.user));
    lines.put("used_cpu_sys_children", "0.000000");
    lines.put("used_cpu_user_children", "0.000000");
}

pub(super) fn command_stats(told: &Told<'_>, lines: &mut Lines) {
    for command in &told.commands {
        let CommandFigures {
            name,
            calls,
            microseconds,
            rejected,
            failed,
            ..
        } = command;
        let each = *microseconds as f64 / (*calls).max(1) as f64;
        let figures = format_args!(
            "calls={calls},usec={microseconds},usec_per_call={each:.2},\
             rejected_calls={rejected},failed_calls={failed}"
        );
        lines.put(format_args!("cmdstat_{name}"), figures);
    }
}

pub(super) fn error_stats(told: &Told<'_>, lines: &mut Lines) {
    for (word, count) in &told.errors {
        // Scripts choose the word. As in Redis, it must not end the field's name or start a section.
        let word = word.replace([':', '#', '\r', '\n'], "_");
        lines.put(
            format_args!("errorstat_{word}"),
            format_args!("count={count}"),
        );
    }
}

pub(super) fn latency_stats(told: &Told<'_>, lines: &mut Lines) {
    for command in told.commands.iter().filter(|command| command.calls > 0) {
        let [half, most, all] = command.percentiles;
        let figures = format_args!("p50={half}.000,p99={most}.000,p99.9={all}.000");
        lines.put(
            format_args!("latency_percentiles_usec_{}", command.name),
            figures,
        );
    }
}
