//! Renders the reply to `INFO`.
//!
//! It has the Redis fields that clients and monitoring tools read. Features that only Redis has,
//! such as replication and persistence files, are reported as by a Redis server that does not use
//! them. Memory ratios of a single process are omitted, because they do not apply to a pool.

mod activity;
mod figures;
mod lines;
mod meter;
pub(crate) mod report;
mod state;

pub use self::figures::ClientLimits;
use self::lines::Lines;
pub(crate) use self::{
    figures::{CommandFigures, Figures},
    meter::Meter,
    report::{REDIS_VERSION, Told},
};

/// A section's name, the group it belongs to, and the function that writes its lines.
type Section = (&'static str, Occasion, fn(&Told<'_>, &mut Lines));

/// The smallest group, `INFO default` or `INFO all`, that includes a section.
#[derive(Clone, Copy, PartialEq, Eq)]
// RENAME Occasion Group
enum Occasion {
    Default,
    All,
}

/// The sections, in output order.
const SECTIONS: [Section; 16] = [
    ("Server", Occasion::Default, state::server),
    ("Clients", Occasion::Default, state::clients),
    ("Memory", Occasion::Default, state::memory),
    ("Persistence", Occasion::Default, state::persistence),
    ("Stats", Occasion::Default, activity::stats),
    ("Replication", Occasion::Default, state::replication),
    ("CPU", Occasion::Default, activity::cpu),
    ("Modules", Occasion::Default, |_, _| {}),
    ("Commandstats", Occasion::All, activity::command_stats),
    ("Errorstats", Occasion::Default, activity::error_stats),
    ("Latencystats", Occasion::All, activity::latency_stats),
    ("Cluster", Occasion::Default, state::cluster),
    ("Nodes", Occasion::Default, state::nodes),
    ("Tiers", Occasion::Default, state::tiers),
    ("Keyspace", Occasion::Default, state::keyspace),
    ("Tenants", Occasion::Default, state::tenants),
];

/// Renders the sections named in `wanted` (in uppercase), or the default sections if it is empty.
pub(crate) fn render(wanted: &[String], report: &Told<'_>) -> String {
    let is_wanted = |section: &str, group| {
        let selects = |name: &String| match name.as_str() {
            "ALL" | "EVERYTHING" => true,
            "DEFAULT" => group == Occasion::Default,
            name => section.eq_ignore_ascii_case(name),
        };
        wanted.iter().any(selects) || (wanted.is_empty() && group == Occasion::Default)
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

    fn rendered(wanted: &[&str], snapshot: Figures) -> String {
        let wanted: Vec<String> = wanted.iter().map(|name| String::from(*name)).collect();
        let report = Told {
            reading: Reading {
                figures: snapshot,
                ..Reading::default()
            },
            ..Told::default()
        };
        render(&wanted, &report)
    }

    #[test]
    fn only_requested_sections_are_rendered() {
        let mut stats = Figures::default();
        stats.databases[2] = KeyCount {
            keys: 3,
            expiring: 1,
        };
        let text = rendered(&["KEYSPACE", "CLUSTER"], stats);
        let expected = "# Cluster\r\ncluster_enabled:0\r\n\
            \r\n# Keyspace\r\ndb2:keys=3,expires=1,avg_ttl=0\r\n";
        assert_eq!(text, expected);
        assert_eq!(rendered(&["NOSUCH"], Figures::default()), "");
        // Only the headings are compared: CPU time advances between two calls.
        let headings = |wanted: &[&str]| {
            let text = rendered(wanted, Figures::default());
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
        assert!(rendered(&[], Figures::default()).contains("\r\nloading:0\r\n"));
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
        let mut stats = Figures {
            tenants: [("acme:", 1), ("beta:", 2)].map(usage).to_vec(),
            ..Figures::default()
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
