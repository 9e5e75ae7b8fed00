//! Renders the reply to `INFO`.
//!
//! It has the Redis fields that clients and monitoring tools read. Features that only Redis has,
//! such as replication and persistence files, are reported as by a Redis server that does not use
//! them. Memory ratios of a single process are omitted, because they do not apply to a pool.

mod activity;
mod lines;
mod meter;
pub(crate) mod report;
mod server_stats;
mod state;

use self::lines::Lines;
pub use self::server_stats::ClientLimits;
pub(crate) use self::{
    meter::Meter,
    report::{InfoReport, REDIS_VERSION},
    server_stats::{CommandSummary, ServerStats},
};

/// A section's name, the group it belongs to, and the function that writes its lines.
type Section = (&'static str, Group, fn(&InfoReport<'_>, &mut Lines));

/// The smallest group, `INFO default` or `INFO all`, that includes a section.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Group {
    Default,
    All,
}

/// The sections, in output order.
const SECTIONS: [Section; 16] = [
    ("Server", Group::Default, state::server),
    ("Clients", Group::Default, state::clients),
    ("Memory", Group::Default, state::memory),
    ("Persistence", Group::Default, state::persistence),
    ("Stats", Group::Default, activity::stats),
    ("Replication", Group::Default, state::replication),
    ("CPU", Group::Default, activity::cpu),
    ("Modules", Group::Default, |_, _| {}),
    ("Commandstats", Group::All, activity::command_stats),
    ("Errorstats", Group::Default, activity::error_stats),
    ("Latencystats", Group::All, activity::latency_stats),
    ("Cluster", Group::Default, state::cluster),
    ("Nodes", Group::Default, state::nodes),
    ("Tiers", Group::Default, state::tiers),
    ("Keyspace", Group::Default, state::keyspace),
    ("Tenants", Group::Default, state::tenants),
];

/// Renders the sections named in `wanted` (in uppercase), or the default sections if it is empty.
pub(crate) fn render(wanted: &[String], report: &InfoReport<'_>) -> String {
    let is_wanted = |section: &str, group| {
        let selects = |name: &String| match name.as_str() {
            "ALL" | "EVERYTHING" => true,
            "DEFAULT" => group == Group::Default,
            name => section.eq_ignore_ascii_case(name),
        };
        wanted.iter().any(selects) || (wanted.is_empty() && group == Group::Default)
    };
    let mut lines = Lines::default();
    let sections = SECTIONS.iter();
    for (name, _, render) in sections.filter(|(name, group, _)| is_wanted(name, *group)) {
        lines.section(name);
        render(report, &mut lines);
    }
    lines.0
}

#[cfg(test)]
mod tests {
    use infinicache_cache::{KeyCount, Prefix, Tally, TenantUsage};

    use super::{meter::Reading, *};

    fn rendered(wanted: &[&str], snapshot: ServerStats) -> String {
        let wanted: Vec<String> = wanted.iter().map(|name| String::from(*name)).collect();
        let report = InfoReport {
            reading: Reading {
                stats: snapshot,
                ..Reading::default()
            },
            ..InfoReport::default()
        };
        render(&wanted, &report)
    }

    #[test]
    fn only_requested_sections_are_rendered() {
        let mut stats = ServerStats::default();
        stats.databases[2] = KeyCount {
            keys: 3,
            expiring: 1,
        };
        let text = rendered(&["KEYSPACE", "CLUSTER"], stats);
        let expected = "# Cluster\r\ncluster_enabled:0\r\n\
            \r\n# Keyspace\r\ndb2:keys=3,expires=1,avg_ttl=0\r\n";
        assert_eq!(text, expected);
        assert_eq!(rendered(&["NOSUCH"], ServerStats::default()), "");
        // Only the headings are compared: CPU time advances between two calls.
        let headings = |wanted: &[&str]| {
            let text = rendered(wanted, ServerStats::default());
            let headings = text.lines().filter(|line| line.starts_with('#'));
            headings.collect::<String>()
        };
        let default = headings(&[]);
        assert!(default.contains("# Errorstats") && !default.contains("# Commandstats"));
        assert_eq!(headings(&["DEFAULT"]), default);
        assert!(headings(&["ALL"]).contains("# Latencystats"));
    }

    #[test]
    fn default_sections_include_loading() {
        assert!(rendered(&[], ServerStats::default()).contains("\r\nloading:0\r\n"));
    }

    #[test]
    fn tenant_sees_only_its_own_usage() {
        let usage = |(prefix, keys): (&str, u64)| {
            let mut tally = Tally::default();
            tally.databases[1].keys = keys;
            (tally.bytes, tally.evicted) = (10 * keys, 4);
            TenantUsage {
                prefix: Prefix::new(prefix.as_bytes()).unwrap(),
                tally,
                quota: Some(99),
            }
        };
        let mut stats = ServerStats {
            tenants: [("acme:", 1), ("beta:", 2)].map(usage).to_vec(),
            ..ServerStats::default()
        };
        stats.databases[1].keys = 7;
        let info_for = |prefix: &str| {
            let prefix = Prefix::new(prefix.as_bytes()).unwrap();
            let stats = stats.clone().seen_by(&prefix);
            rendered(&["KEYSPACE", "TENANTS"], stats)
        };
        let beta = "prefix=beta:,keys=2,bytes=20,quota=99,evicted=4\r\n";
        let all = format!(
            "# Keyspace\r\ndb1:keys=7,expires=0,avg_ttl=0\r\n\r\n# Tenants\r\n\
             tenant0:prefix=acme:,keys=1,bytes=10,quota=99,evicted=4\r\ntenant1:{beta}"
        );
        assert_eq!(info_for(""), all);
        let own = format!(
            "# Keyspace\r\ndb1:keys=2,expires=0,avg_ttl=0\r\n\r\n# Tenants\r\ntenant0:{beta}"
        );
        assert_eq!(info_for("beta:"), own);
    }
}
