//! Names from earlier releases that are still supported. See `docs/reference/compatibility.md`.

use infinicache_daemon::deprecated::MetricAliases;

/// The former names of the node's metrics.
#[rustfmt::skip]
pub(crate) const METRICS: MetricAliases = MetricAliases {
    names: &[
        ("infinicache_node_chunks", "infinicache_node_complete_chunks"),
        ("infinicache_node_full_total", "infinicache_node_refused_units_total"),
        ("infinicache_node_gets_total", "infinicache_node_given_units_total"),
        ("infinicache_node_not_found_total", "infinicache_node_missing_units_total"),
        ("infinicache_node_puts_total", "infinicache_node_stored_units_total"),
        ("infinicache_node_sent_bytes_total", "infinicache_node_given_bytes_total"),
    ],
    labels: &[],
};
