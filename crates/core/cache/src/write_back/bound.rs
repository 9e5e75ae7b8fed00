//! The limit on what a backlog may hold.

use crate::{
    cache::Cache,
    metadata::backlog::{Backlog, ledger::Load},
};

/// The number of entries beyond which writers wait: 19 checkpoints of 1,024 ranks.
const MAX_ENTRIES: u64 = 20_000;

/// Returns the bound of `backlog`.
pub(super) fn bound(cache: &Cache, backlog: &Backlog) -> Load {
    let room = cache.backlog_room(backlog);
    let share = room / 2 / cache.metadata().backlogs.all().len() as u64;
    let (bytes, weight) = match backlog.options.and_then(|options| options.max_bytes) {
        Some(max_bytes) => (max_bytes.min(room), room),
        None => (share, share),
    };
    Load {
        bytes,
        weight,
        entries: MAX_ENTRIES,
    }
}
