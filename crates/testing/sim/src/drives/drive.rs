//! The state of a drive and of its file system.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::clock;
use parking_lot::Mutex;

/// A fault of a drive that lasts for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriveFault {
    /// This percentage of writes fails, after the usual time and with some of their bytes written.
    FailsWrites(u64),
    /// Writes wait, as on a frozen file system.
    Frozen,
    /// Reads and writes wait.
    Hangs,
    /// This percentage of reads fails.
    FailsReads(u64),
    /// Writes succeed, but store other bytes.
    GarblesWrites,
}

#[derive(Debug)]
pub(super) struct Drive {
    pub(super) file_system: Arc<Mutex<FileSystem>>,
    pub(super) latency: Duration,
    pub(super) bytes_per_second: u64,
    /// When the transfers that have been started will be complete.
    pub(super) busy_until: Instant,
    /// The latest fault, and when it ends.
    pub(super) fault: Option<(DriveFault, Instant)>,
}

impl Drive {
    pub(super) fn fault(&self) -> Option<DriveFault> {
        let (fault, until) = self.fault?;
        (clock::now() < until).then_some(fault)
    }
}

#[derive(Debug)]
pub(super) struct FileSystem {
    pub(super) id: u64,
    pub(super) total_bytes: u64,
    /// The bytes of the nodes' files.
    pub(super) node_bytes: u64,
    /// The bytes of another program, and when it deletes them.
    pub(super) other_bytes: Option<(u64, Instant)>,
}

impl FileSystem {
    pub(super) fn available_bytes(&self) -> u64 {
        let other = self.other_bytes.filter(|(_, until)| clock::now() < *until);
        let used = self.node_bytes + other.map_or(0, |(bytes, _)| bytes);
        self.total_bytes.saturating_sub(used)
    }
}
