//! What there is to be told.

pub(crate) use infinicache_script::REDIS_VERSION;

use super::{figures::CommandFigures, meter::Reading};

/// What `INFO` tells.
#[derive(Default)]
pub(crate) struct Told<'a> {
    pub(crate) reading: Reading,
    pub(crate) commands: Vec<CommandFigures>,
    /// By their first word.
    pub(crate) errors: Vec<(Box<str>, u64)>,
    /// Clients whose command waits for a pause to end, and those that track keys.
    pub(crate) blocked_clients: usize,
    pub(crate) tracking_clients: usize,
    /// How many scripts are kept, and the bytes that they take.
    pub(crate) scripts: (usize, u64),
    /// 40 hexadecimal digits that no other run of the proxy has.
    pub(crate) run_id: &'a str,
    /// In milliseconds since 1970.
    pub(crate) now: u64,
}
