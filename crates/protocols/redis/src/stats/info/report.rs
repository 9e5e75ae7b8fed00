//! The input from which the `INFO` sections are rendered.

pub(crate) use infinicache_script::REDIS_VERSION;

use super::{meter::Reading, server_stats::CommandSummary};

/// All the data for one `INFO` reply.
#[derive(Default)]
pub(crate) struct InfoReport<'a> {
    pub(crate) reading: Reading,
    pub(crate) commands: Vec<CommandSummary>,
    /// Number of error replies by error code, which is their first word.
    pub(crate) errors: Vec<(Box<str>, u64)>,
    /// Number of clients blocked by `CLIENT PAUSE`.
    pub(crate) blocked_clients: usize,
    /// Number of clients that have tracking enabled.
    pub(crate) tracking_clients: usize,
    /// The number of cached scripts and their size in bytes.
    pub(crate) scripts: (usize, u64),
    /// 40 hexadecimal digits that are unique to this leader's term.
    pub(crate) run_id: &'a str,
    /// Unix time in milliseconds.
    pub(crate) now: u64,
}
