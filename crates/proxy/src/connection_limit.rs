//! Derives the maximum number of clients from the process's limit on open files.
//!
//! Each connection uses a file descriptor. Nodes must be able to connect and probes must succeed
//! however many clients there are, so some descriptors are reserved for them and for the process.

use tracing::warn;

use crate::config::Config;

/// Descriptors reserved for node handshakes, the admin port, the Kubernetes API, wakes of
/// discovered nodes, and the event loops of threads.
const RESERVED: u64 = 1024;

/// Descriptors reserved for each configured node: its link, its predecessor's link, and a wake.
const RESERVED_PER_NODE: u64 = 3;

/// Returns the maximum number of clients under a limit of `open_files`. Logs a warning if that is
/// less than `--max-connections`.
pub(crate) fn max_connections(config: &Config, open_files: u64) -> usize {
    let wanted = config.max_connections;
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
}
