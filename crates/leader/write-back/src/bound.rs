//! The limit on what a backlog may hold.

use infinicache_objects::Survive;

use crate::{
    backlog::{Backlog, ledger::Load},
    write_back::WriteBack,
};

/// The number of entries that any backlog may have.
const MIN_ENTRIES: u64 = 20_000;

/// The backlogs may have one entry for each this many bytes of the leader's buffers. With 1 GiB of memory, that is
/// 87,000: almost three checkpoints of 1 TB with the deletes of as many.
const BYTES_PER_ENTRY: usize = 4 << 10;

/// Returns the bound of `backlog`.
pub(crate) fn bound(cache: &WriteBack, backlog: &Backlog) -> Load {
    let survive = if backlog.promise.survives_host {
        Survive::Host
    } else {
        Survive::Nodes
    };
    let room = cache.shared.room.spare_room(survive);
    let backlogs = cache.shared.backlogs.all().len() as u64;
    let share = room / 2 / backlogs;
    let (bytes, weight) = match backlog.options.and_then(|options| options.max_bytes) {
        Some(max_bytes) => (max_bytes.min(room), room),
        None => (share, share),
    };
    Load {
        bytes,
        weight,
        entries: MIN_ENTRIES
            .max((cache.objects.settings().buffer_bytes / BYTES_PER_ENTRY) as u64 / backlogs),
    }
}
