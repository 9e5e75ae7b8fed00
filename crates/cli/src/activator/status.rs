//! The status of a node and its processes.

use std::net::SocketAddr;

use super::lifecycle::{ProcessPhase, Serial};

/// The status of a node.
#[derive(Clone, Debug, Default)]
pub struct NodeStatus {
    /// The total number of processes started for the node.
    pub started: u64,
    /// The processes that have not exited, oldest first.
    pub processes: Vec<ProcessStatus>,
}

/// The status of a node process.
#[derive(Clone, Debug)]
pub struct ProcessStatus {
    /// Its sequence number within the node.
    pub serial: Serial,
    /// Its PID, or `None` if it could not be started.
    pub pid: Option<u32>,
    /// The address that it listens on.
    pub address: Option<SocketAddr>,
    /// Its lifecycle state.
    pub phase: ProcessPhase,
}
