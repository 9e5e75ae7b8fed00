//! Decides whether a write is acknowledged from the pool, or has to wait for its flush.

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_membership::label;
use infinicache_wire::{
    Version,
    write_back::{BacklogReply, ThroughReason},
};

use crate::{
    admission::may_append,
    backlog::{Backlog, queue::State},
    keys::EntryKey,
    risk::risk,
    status::Inquiry,
    write_back::WriteBack,
};

impl Inquiry<'_> {
    /// Returns whether the write with `version` is safe.
    pub(crate) fn acknowledge(&self, version: Version) -> Result<BacklogReply, Error> {
        let queue = self.backlog.queue();
        let found = queue
            .entries()
            .enumerate()
            .rfind(|(_, entry)| entry.key.version == version)
            .filter(|(_, entry)| !matches!(entry.state, State::Lost | State::Abandoned));
        let Some((index, entry)) = found else {
            if queue.was_published(version) {
                return Ok(BacklogReply::Ready);
            }
            let failure = queue.failure_of(version);
            let text = failure.unwrap_or("the origin has not confirmed the write");
            return Err(Error::Unreachable(text.to_owned()));
        };
        if entry.is_through {
            return Ok(self.pending(&queue, version, index + 1));
        }
        // Otherwise the loss of this write with all its nodes would not be reported.
        let record = self.cache.shared.nodes.leader_record();
        if !record.is_none_or(|record| record.announce_backlog()) {
            return Ok(self.pending(&queue, version, index + 1));
        }
        if version.epoch == self.cache.objects.epoch() {
            return Ok(BacklogReply::Ready);
        }
        // The previous leader may have found an obstacle that is not in the entry's key. Waiting for the
        // flush in any case would stall each write that meets a handover behind the whole backlog.
        let key = entry.key.clone();
        let pending = self.pending(&queue, version, index + 1);
        // The bound is checked under the lock of the ledger, which comes before that of the queue.
        drop(queue);
        Ok(if self.has_obstacle(&key) {
            pending
        } else {
            BacklogReply::Ready
        })
    }

    /// Returns whether an entry that is already in the queue is unsafe now, or beyond the bound.
    fn has_obstacle(&self, key: &EntryKey) -> bool {
        let Some(head) = self.cache.entry_object(key) else {
            return true;
        };
        let mut objects = vec![key.encode()];
        objects.extend(head.extent_keys());
        obstacle(self.cache, self.backlog, 0, &objects).is_some()
    }
}

/// Returns why no write of `size` bytes in `extents` can be acknowledged from the pool.
pub(crate) fn obstacle(
    cache: &WriteBack,
    backlog: &Backlog,
    size: u64,
    extents: &[Bytes],
) -> Option<ThroughReason> {
    if !cache.objects.peers_recover(label::WRITE_BACK) {
        Some(ThroughReason::OldProxy)
    } else if !may_append(cache, backlog, size) {
        Some(ThroughReason::Backlog)
    } else {
        extents.iter().find_map(|key| risk(cache, backlog, key))
    }
}
