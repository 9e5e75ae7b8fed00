//! What `INFO` tells.
//!
//! The fields are those of Redis that monitoring and clients read. The proxy reports what only Redis
//! has, such as replicas or files, like a Redis that makes no use of it. It leaves out ratios of the
//! memory of one process, which a pool of nodes has not.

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

/// A section's name, when the proxy reports it, and what writes its lines.
type Section = (&'static str, Occasion, fn(&Told<'_>, &mut Lines));

/// When the proxy reports a section that the client does not name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    Default,
    All,
}

/// The sections, in their order.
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

/// Renders the sections of these upper-case names; those that Redis tells by default if none is
/// named.
pub(crate) fn render(wanted: &[String], told: &Told<'_>) -> String {
    let is_wanted = |section: &str, occasion| {
        let is_meant = |name: &String| match name.as_str() {
            "ALL" | "EVERYTHING" => true,
            "DEFAULT" => occasion == Occasion::Default,
            name => section.eq_ignore_ascii_case(name),
        };
        wanted.iter().any(is_meant) || (wanted.is_empty() && occasion == Occasion::Default)
    };
    let mut lines = Lines::default();
    let sections = SECTIONS.iter();
    for (name, _, render) in sections.filter(|(name, occasion, _)| is_wanted(name, *occasion)) {
        lines.section(name);
        render(told, &mut lines);
    }
    lines.0
}

#[cfg(test)]
mod tests {
    use infinicache_cache::{KeyCount, Prefix, Tally, TenantUsage};

    use super::{meter::Reading, *};

    fn rendered(wanted: &[&str], figures: Figures) -> String {
        let wanted: Vec<String> = wanted.iter().map(|name| String::from(*name)).collect();
        let told = Told {
            reading: Reading {
                figures,
                ..Reading::default()
            },
            ..Told::default()
        };
        render(&wanted, &told)
    }

    #[test]
    fn the_proxy_reports_only_the_sections_that_a_client_names() {
        let mut figures = Figures::default();
        figures.databases[2] = KeyCount {
            keys: 3,
            expiring: 1,
        };
        let text = rendered(&["KEYSPACE", "CLUSTER"], figures);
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
    fn clients_that_wait_for_the_server_see_that_it_is_ready() {
        assert!(rendered(&[], Figures::default()).contains("\r\nloading:0\r\n"));
    }

    #[test]
    fn a_tenant_sees_what_it_has_itself_and_others_what_all_have() {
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
        let mut figures = Figures {
            tenants: [("acme:", 1), ("beta:", 2)].map(usage).to_vec(),
            ..Figures::default()
        };
        figures.databases[1].keys = 7;
        let told = |prefix: &str| {
            let prefix = Prefix::new(prefix.as_bytes()).unwrap();
            let figures = figures.clone().seen_by(&prefix);
            rendered(&["KEYSPACE", "TENANTS"], figures)
        };
        let beta = "prefix=beta:,keys=2,bytes=20,quota=99,evicted=4\r\n";
        let all = format!(
            "# Keyspace\r\ndb1:keys=7,expires=0,avg_ttl=0\r\n\r\n# Tenants\r\n\
             tenant0:prefix=acme:,keys=1,bytes=10,quota=99,evicted=4\r\ntenant1:{beta}"
        );
        assert_eq!(told(""), all);
        let own = format!(
            "# Keyspace\r\ndb1:keys=2,expires=0,avg_ttl=0\r\n\r\n# Tenants\r\ntenant0:{beta}"
        );
        assert_eq!(told("beta:"), own);
    }
}
