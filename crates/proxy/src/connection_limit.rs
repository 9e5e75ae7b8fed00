//! Derives the maximum number of clients from the process's memory and its limit on open files.
//!
//! Each connection uses a file descriptor. Nodes must be able to connect and probes must succeed
//! however many clients there are, so some descriptors are reserved for them and for the process.

use infinicache_daemon::{files, memory};
use tracing::warn;

use crate::config::Config;

/// Descriptors reserved for node handshakes, the admin port, the Kubernetes API, wakes of
/// discovered nodes, and the event loops of threads.
const RESERVED: u64 = 1024;

/// Descriptors reserved for each configured node: its link, its predecessor's link, and a wake.
const RESERVED_PER_NODE: u64 = 3;

/// The memory for each connection to the Redis port, and the number that any proxy accepts. With 4 GiB,
/// 128 fronts can have 512 requests each.
const BYTES_PER_CONNECTION: u64 = 64 << 10;
const MIN_CONNECTIONS: usize = 10_000;

/// The memory for each connection to an HTTP port, and the number that any port accepts. With 4 GiB, 1,024
/// ranks can have 16 requests each.
const BYTES_PER_HTTP_CONNECTION: u64 = 256 << 10;
const MIN_HTTP_CONNECTIONS: usize = 4096;

/// Returns the default limit on the connections to each HTTP port of this process.
pub fn max_http_connections() -> usize {
    http_connections(memory_bytes(), files::limit())
}

fn http_connections(memory_bytes: u64, open_files: u64) -> usize {
    ((memory_bytes / BYTES_PER_HTTP_CONNECTION).min(open_files / 8) as usize)
        .max(MIN_HTTP_CONNECTIONS)
}

/// Returns the default for `--max-connections`. It leaves half of the descriptors to the other ports.
fn redis_connections(memory_bytes: u64, open_files: u64) -> usize {
    ((memory_bytes / BYTES_PER_CONNECTION).min(open_files / 2) as usize).max(MIN_CONNECTIONS)
}

/// Returns `--max-connections`, or its default.
pub(crate) fn wanted_connections(config: &Config, open_files: u64) -> usize {
    config
        .max_connections
        .unwrap_or_else(|| redis_connections(memory_bytes(), open_files))
}

fn memory_bytes() -> u64 {
    memory::container_limit().unwrap_or_else(memory::machine_bytes)
}

/// Returns the maximum number of clients under a limit of `open_files`. Logs a warning if that is
/// less than `--max-connections`.
pub(crate) fn max_connections(config: &Config, open_files: u64) -> usize {
    let wanted = wanted_connections(config, open_files);
    let affordable = wanted.min(available_to_clients(config.nodes.len(), open_files));
    if affordable < wanted {
        warn!(
            wanted,
            max_connections = affordable,
            open_files,
            "lowering --max-connections to fit the limit on open files"
        );
    }
    affordable
}

/// Returns the descriptors left for clients: at least half, so that a low limit still admits some.
fn available_to_clients(nodes: usize, open_files: u64) -> usize {
    let reserved = RESERVED + RESERVED_PER_NODE * nodes as u64;
    let left = open_files - reserved.min(open_files / 2);
    usize::try_from(left).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_for_nodes_and_probes() {
        for (nodes, open_files, clients) in [
            (0, 0, 0),
            (0, 1, 1),
            (14, 256, 128),
            (14, 1024, 512),
            (0, 4096, 3072),
            (100, 4096, 2772),
            (14, 20_000, 18_934),
            (0, u64::MAX, usize::MAX - 1024),
        ] {
            assert_eq!(
                available_to_clients(nodes, open_files),
                clients,
                "{nodes} {open_files}"
            );
        }
    }

    #[test]
    fn defaults_follow_memory_and_descriptors() {
        let limits = |memory, files| {
            (
                redis_connections(memory, files),
                http_connections(memory, files),
            )
        };
        assert_eq!(limits(256 << 20, 1 << 20), (10_000, 4096));
        assert_eq!(limits(4 << 30, 1 << 20), (65_536, 16_384));
        assert_eq!(limits(64 << 30, 65_536), (32_768, 8192));
    }
}
