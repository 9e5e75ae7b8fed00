//! Sorts the flags of `up`, `proxy` and `front` by topic, which cuts across the structs that define them.

use clap::Arg;

/// Each heading of `--help`, and the starts of the names of its flags. The first match applies.
#[rustfmt::skip]
const GROUPS: [(&str, &[&str]); 12] = [
    ("Configuration file", &["config"]),
    ("Addresses", &["port", "bind", "listen", "admin-", "node-listen", "advertise"]),
    ("Buckets and mirrors", &["bucket", "s3-", "mirror", "origin-", "policy-file", "final-flush"]),
    ("What stays cached", &["preload", "pin-", "keep-unread", "protect-recent"]),
    ("Size and erasure code", &["capacity", "memory", "nodes", "node-memory", "min-nodes", "data", "parity", "survive-", "unit-min", "scale-up"]),
    ("Access control", &["secret", "password", "optional-password", "acl-", "tls-", "encrypt-"]),
    ("Disks and backing store", &["disks", "class", "keep-free", "store", "backup-", "park-", "demot", "final-backup"]),
    ("Limits", &["max-", "buffer-", "hot-cache", "small-value", "lease-threshold", "stall-", "idle-timeout", "tcp-"]),
    ("Replicas and failover", &["proxies", "peer", "front-only", "witness", "failover-", "lease", "predecessor", "recovery-", "rebalance-idle"]),
    ("Starting and stopping nodes", &["discover", "namespace", "selector", "node-", "host-dead", "idle-window", "hibernate-", "wake-", "hold-wakes", "preflight-", "billing-", "session-"]),
    ("Background work", &["repair-", "rebalance-", "evacuation", "reencode-", "consolidate-", "scrub-"]),
    ("Traces", &["otlp-"]),
];

/// The flags that `-h` shows.
#[rustfmt::skip]
const COMMON: [&str; 12] = ["bucket", "capacity", "discover", "disks", "keep-unread", "listen", "mirror", "nodes", "peers", "port", "secret-file", "store"];

/// Gives `flag` its heading unless it has one, and hides it from `-h` unless most people need it.
pub fn group(flag: Arg) -> Arg {
    let name = flag.get_long().unwrap_or_default();
    let is_common = COMMON.contains(&name);
    let found = GROUPS
        .iter()
        .find(|(_, starts)| starts.iter().any(|start| name.starts_with(start)));
    match (flag.get_help_heading(), found) {
        (None, Some((heading, _))) => flag.help_heading(*heading).hide_short_help(!is_common),
        _ => flag,
    }
}
