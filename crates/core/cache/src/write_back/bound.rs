//! The limit on what a backlog may hold.

use crate::{
    cache::Cache,
    metadata::backlog::{Backlog, ledger::Load},
};

/// The number of entries that any backlog may have.
const MIN_ENTRIES: u64 = 20_000;

/// The backlogs may have one entry for each this many bytes of the leader's buffers. With 1 GiB of memory, that is
/// 87,000: almost three checkpoints of 1 TB with the deletes of as many.
const BYTES_PER_ENTRY: usize = 4 << 10;

/// Returns the bound of `backlog`.
pub(super) fn bound(cache: &Cache, backlog: &Backlog) -> Load {
    let room = cache.backlog_room(backlog);
    let backlogs = cache.metadata().backlogs.all().len() as u64;
    let share = room / 2 / backlogs;
    let (bytes, weight) = match backlog.options.and_then(|options| options.max_bytes) {
        Some(max_bytes) => (max_bytes.min(room), room),
        None => (share, share),
    };
    Load {
        bytes,
        weight,
        entries: MIN_ENTRIES
            .max((cache.settings().buffer_bytes / BYTES_PER_ENTRY) as u64 / backlogs),
    }
}
