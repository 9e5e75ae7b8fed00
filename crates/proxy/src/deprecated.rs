//! Flags, fields and metrics of earlier releases that still work. See `docs/reference/compatibility.md`.

use std::time::Duration;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};
use infinicache_daemon::{deprecated::MetricAliases, parse_duration};

/// The former names of the proxy's metrics and labels.
#[rustfmt::skip]
pub(crate) const METRICS: MetricAliases = MetricAliases {
    names: &[
        ("infinicache_node_received_bytes_total", "infinicache_node_in_bytes_total"),
        ("infinicache_node_sent_bytes_total", "infinicache_node_out_bytes_total"),
        ("infinicache_proxy_command_duration_seconds", "infinicache_proxy_command_seconds"),
        ("infinicache_proxy_hot_cache_bytes", "infinicache_proxy_small_values_bytes"),
        ("infinicache_proxy_leader", "infinicache_proxy_in_charge"),
        ("infinicache_proxy_members_removed_total", "infinicache_proxy_members_expelled_total"),
        ("infinicache_proxy_members_scaled_down_total", "infinicache_proxy_members_released_total"),
        ("infinicache_proxy_node_byes_total", "infinicache_proxy_goodbyes_total"),
        ("infinicache_proxy_nodes_fenced_total", "infinicache_proxy_superseded_total"),
        ("infinicache_proxy_objects_lost_total", "infinicache_proxy_losses_total"),
        ("infinicache_proxy_objects_removed_total", "infinicache_proxy_removals_total"),
        ("infinicache_proxy_recovery_duration_seconds", "infinicache_proxy_recovery_seconds"),
        ("infinicache_proxy_recovery_without_quorum", "infinicache_proxy_undecidable"),
        ("infinicache_proxy_reencoded_objects_total", "infinicache_proxy_recoded_objects_total"),
        ("infinicache_proxy_repair_backlog_bytes", "infinicache_proxy_to_repair_bytes"),
        ("infinicache_proxy_tombstones", "infinicache_proxy_partings"),
        ("infinicache_proxy_unrecoverable_objects", "infinicache_proxy_unrecovered_objects"),
        ("infinicache_proxy_unsafe_view_changes", "infinicache_proxy_rosters_forced"),
        ("infinicache_proxy_view_members", "infinicache_proxy_roster_members"),
        ("infinicache_proxy_wake_duration_seconds", "infinicache_proxy_wake_seconds"),
        ("infinicache_proxy_writes_aborted_total", "infinicache_proxy_writes_abandoned_total"),
        ("process_resident_memory_bytes", "infinicache_proxy_resident_bytes"),
    ],
    labels: &[
        ("infinicache_proxy_commands_total", "result", "outcome"),
        ("infinicache_proxy_evacuated_chunks_total", "route", "way"),
        ("infinicache_proxy_preflights_total", "result", "reason"),
        ("infinicache_proxy_reads_total", "result", "reason"),
        ("infinicache_proxy_small_reads_total", "result", "reason"),
        ("infinicache_proxy_wakes_total", "result", "reason"),
    ],
};

/// Flags that were renamed. They are separate arguments because a clap alias cannot have its own
/// environment variable.
#[derive(Clone, Debug)]
pub struct DeprecatedOptions {
    /// `--recode-after`, unless `--reencode-after` or its variable is set too.
    pub(crate) recode_after: Option<Duration>,
}

impl Args for DeprecatedOptions {
    fn augment_args(command: Command) -> Command {
        let recode_after = Arg::new("recode_after")
            .long("recode-after")
            .env("INFINICACHE_RECODE_AFTER")
            .help("Deprecated: use --reencode-after")
            .value_parser(parse_duration)
            .hide(true);
        command.arg(recode_after)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for DeprecatedOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_default = matches.value_source("reencode_after") == Some(ValueSource::DefaultValue);
        let recode_after = matches.get_one("recode_after").copied();
        let recode_after = recode_after.filter(|_| is_default);
        Ok(Self { recode_after })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
