//! Shows an administrator what blocks a flush, and applies and records what they give up.

use std::{slice, sync::atomic::Ordering::Relaxed};

use infinicache_engine::Error;
use infinicache_host::fail_point;
use infinicache_wire::write_back::BacklogReply;
use tracing::warn;

use crate::{
    backlog::{
        Backlog,
        queue::{Entry, Queue},
    },
    keys::EntryKey,
    status::Inquiry,
    store::{Head, is_pool_stopping},
    write_back::WriteBack,
};

/// The number of writes in one reply. It stays below 1 MiB with the longest keys.
const PAGE: usize = 500;

impl Inquiry<'_> {
    /// Returns a page of the unflushed writes whose keys have this prefix.
    pub(crate) fn list(&self, after: u64) -> BacklogReply {
        let queue = self.backlog.queue();
        let writes = queue
            .writes(after)
            .filter(|write| write.name.as_bytes().starts_with(self.key));
        BacklogReply::Writes(writes.take(PAGE).collect())
    }

    /// Applies a decision about all lost writes, including those without a name.
    pub(crate) fn accept_losses(
        &self,
        decision: fn(&mut Queue) -> Vec<EntryKey>,
    ) -> Result<BacklogReply, Error> {
        let reply = self.decide(|queue| Some(decision(queue)))?;
        self.backlog.has_unnamed_loss.store(false, Relaxed);
        self.cache.update_backlog_mark();
        Ok(reply)
    }

    /// Applies a decision, which returns the entries that it gives up unless it is out of date.
    pub(crate) fn decide(
        &self,
        decision: impl FnOnce(&mut Queue) -> Option<Vec<EntryKey>>,
    ) -> Result<BacklogReply, Error> {
        if self.key.len() != self.backlog.bucket.len() + 1 {
            let text = "a decision applies to a whole bucket, not to a prefix";
            return Err(Error::Refused(text.into()));
        }
        let Some(abandoned) = self.backlog.change(decision) else {
            let text = "the backlog or the arguments differ from those of the preview, so this \
                        request gave up nothing: preview again";
            return Err(Error::Refused(text.into()));
        };
        for entry in &abandoned {
            warn!(
                event = "write_back_abandoned",
                key = entry.name(),
                "an operator has given up this write"
            );
        }
        Ok(BacklogReply::Abandoned(abandoned.len() as u64))
    }
}

/// Replaces the entries that were given up on the nodes, except the `finished` ones at the front.
///
/// This must precede the cursor that passes the blocking write, and goes from the last entry to the
/// first. Otherwise a new leader could find a delete that was given up with nothing left to hold it.
pub(crate) async fn record(
    cache: &WriteBack,
    backlog: &Backlog,
    finished: &[Entry],
) -> Result<(), Error> {
    let finished = finished.last().map_or(0, |entry| entry.key.sequence);
    let next = || backlog.queue().next_unrecorded(finished);
    while let Some((original, replacement)) = next()
        && !fail_point("decisions_are_recorded")
    {
        // Stopping nodes take no chunks. The deletion alone leaves a gap, which holds later writes.
        let is_replaced = !is_pool_stopping(cache);
        if is_replaced {
            Head::default().store(cache, &replacement.encode()).await?;
        }
        if original != replacement || !is_replaced {
            let stored = original.encode();
            let held = cache.lock(slice::from_ref(&stored)).await;
            held.objects.delete(&stored).await?;
        }
        backlog.queue().mark_recorded(original.sequence);
    }
    Ok(())
}
