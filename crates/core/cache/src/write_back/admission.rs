//! Decides whether a backlog has room for a write.

use infinicache_wire::write_back::BacklogReply;

use super::status::Inquiry;
use crate::{cache::Cache, metadata::backlog::Backlog};

/// Returns the bound on the bytes of `backlog`.
pub(super) fn limit(cache: &Cache, backlog: &Backlog) -> u64 {
    let kept = cache.kept();
    let room = kept
        .room_bytes
        .saturating_sub(kept.reserved_bytes)
        .saturating_sub(kept.pinned_bytes);
    let share = room / 2 / cache.metadata().backlogs.all().len() as u64;
    backlog
        .options
        .and_then(|it| it.max_bytes)
        .map_or(share, |it| it.min(room))
}

impl Inquiry<'_> {
    /// Returns whether there is room for `size` bytes, or ever will be.
    pub(crate) fn admit(&self, size: u64) -> BacklogReply {
        let limit = limit(self.cache, self.backlog);
        let is_configured = self.cache.metadata().backlog_for_writes(self.key).is_some();
        if !is_configured || size > limit.min(self.cache.settings().max_object_bytes) {
            return BacklogReply::Declined;
        }
        let queue = self.backlog.queue();
        if queue.has_room(size, limit) {
            return BacklogReply::Ready;
        }
        self.pending(&queue, self.cache.next_version(), queue.entries().len())
    }

    /// Like [`Self::admit`], but also counts the parts of the bucket's active uploads.
    pub(crate) fn admit_part(&self, mut size: u64) -> BacklogReply {
        self.backlog.parts.lock().retain(|key| {
            let part = self.cache.metadata().catalog.peek(key);
            let list = part.as_ref().and_then(|it| it.extents());
            let active = list.filter(|it| it.upload().is_some_and(|it| it.is_active()));
            size = size.saturating_add(active.map_or(0, |it| it.size()));
            list.is_some()
        });
        self.admit(size)
    }
}
