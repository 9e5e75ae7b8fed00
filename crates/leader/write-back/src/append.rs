//! Commits entries in [groups](crate::backlog::group).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, future::join_all};
use infinicache_engine::Error;
use infinicache_host::{boxed, clock, stall_point, task};
use infinicache_membership::label;
use infinicache_objects::Slice;
use infinicache_wire::{Version, write_back::ThroughReason};
use tokio::sync::oneshot;

use crate::{
    acknowledgement::obstacle,
    backlog::{
        Backlog,
        group::{self, Change, MAX_GROUP, Tail},
        queue::Entry,
    },
    keys::EntryKey,
    risk::risk,
    store::{Head, store_name},
    write_back::WriteBack,
};

/// How long a commit waits for the earlier ones of its bucket.
const TAIL_TIMEOUT: Duration = Duration::from_secs(20);

/// Commits `change`, and returns its version. `held` must have the lock of its object.
///
/// # Cancellation
///
/// The commit continues, because the queue must get every entry that the nodes have.
pub(crate) async fn append(
    held: WriteBack,
    backlog: Arc<Backlog>,
    change: Change,
) -> Result<Version, Error> {
    let committing = task::spawn(async move {
        held.objects.admit_change(&change.owner).await?;
        commit(&held.without_locks(), &backlog, change).await
    });
    let interrupted = |_| Error::TimedOut("the commit was interrupted".into());
    committing.await.map_err(interrupted)?
}

/// Queues `change`, and commits groups whenever it gets the tail, until one of them has included `change`.
#[boxed]
async fn commit(cache: &WriteBack, backlog: &Backlog, change: Change) -> Result<Version, Error> {
    cache
        .objects
        .writes()
        .check_composed_length(change.slices.iter().map(Slice::len).sum())?;
    let owner = change.owner.clone();
    let (sender, mut committed) = oneshot::channel();
    backlog.waiting.lock().push_back((change, sender));
    let interrupted = || Err(Error::TimedOut("the commit was interrupted".into()));
    let error = loop {
        let tail = tokio::select! {
            biased;
            result = &mut committed => return result.unwrap_or_else(|_| interrupted()),
            tail = clock::within(TAIL_TIMEOUT, backlog.tail.lock()) => tail,
        };
        let Some(mut tail) = tail else {
            break Error::Unreachable("earlier writes of the bucket are still committing".into());
        };
        if let Err(error) = clear_tail(cache, backlog, &mut tail).await {
            break error;
        }
        commit_group(cache, backlog, &mut tail).await;
    };
    // If a group has taken the change meanwhile, its key must stay locked until that has ended.
    backlog
        .waiting
        .lock()
        .retain(|(change, _)| change.owner != owner);
    committed.await.unwrap_or(Err(error))
}

async fn commit_group(cache: &WriteBack, backlog: &Backlog, tail: &mut Tail) {
    let limit = if cache.objects.peers_recover(label::GROUP_COMMIT) {
        MAX_GROUP
    } else {
        1
    };
    let first = backlog.queue().next_sequence();
    let mut stores = Vec::new();
    while stores.len() < limit {
        let Some((change, sender)) = backlog.waiting.lock().pop_front() else {
            break;
        };
        let (entry, head) =
            NewEntry::prepare(cache, backlog, change, first, first + stores.len() as u64);
        stores.push(async move { (entry.store(cache, head).await, entry, sender) }.boxed());
    }
    let mut failed = Vec::new();
    for (result, entry, sender) in join_all(stores).await {
        let EntryKey {
            sequence, version, ..
        } = entry.key;
        let stored = entry.key.encode();
        if cache.objects.stored(&stored).is_none() {
            tail.obsolete.push(stored);
            failed.push(EntryKey::placeholder(&backlog.bucket, sequence, version));
            let _ = sender.send(result.and(Err(Error::NoWrite)));
            continue;
        }
        // The numbers of failed entries at the end of a group are used again.
        for hole in failed.drain(..) {
            let mut queue = backlog.queue();
            queue.push(Entry::new(hole.clone()));
            queue.skip(hole.sequence);
            tail.holes.push(hole);
        }
        entry.push(cache, backlog);
        let _ = sender.send(result.map(|()| version));
    }
    backlog.change(|_| ());
}

/// An entry that is not in the queue yet.
struct NewEntry {
    key: EntryKey,
    extents: Vec<Bytes>,
    reason: Option<ThroughReason>,
}

impl NewEntry {
    /// Makes `change` the entry `sequence` of the group that starts at `first`.
    fn prepare(
        cache: &WriteBack,
        backlog: &Backlog,
        change: Change,
        first: u64,
        sequence: u64,
    ) -> (Self, Head) {
        let size = change.slices.iter().map(Slice::len).sum();
        let extents = Vec::from_iter(change.slices.iter().map(|slice| slice.extent.key().clone()));
        let reason = obstacle(cache, backlog, size, &extents);
        let version = cache.objects.next_version();
        let key = EntryKey {
            owner: change.owner,
            sequence,
            size,
            version,
            began: backlog.queue().begin(change.order, change.began, version),
            is_delete: change.is_delete,
            is_through: reason.is_some(),
        };
        let upload = Vec::from_iter(change.upload.iter().map(|key| &key[..]));
        let head = Head {
            list: cache
                .objects
                .list_extents(&key.encode(), change.slices, &upload, None),
            attributes: group::mark(change.attributes, first),
            version: Some(version),
            consumed: change.consumed,
        };
        (
            Self {
                key,
                extents,
                reason,
            },
            head,
        )
    }

    async fn store(&self, cache: &WriteBack, head: Head) -> Result<(), Error> {
        // From here on the head's list keeps its extents from being evicted.
        if self
            .extents
            .iter()
            .any(|key| cache.objects.stored(key).is_none())
        {
            return Err(Error::NoWrite);
        }
        stall_point("store_entry").await;
        head.store(cache, &self.key.encode()).await
    }

    fn push(self, cache: &WriteBack, backlog: &Backlog) {
        // Only now is it known where the entry itself is, and how much room the rest of its group has taken.
        let reason = self
            .reason
            .or_else(|| risk(cache, backlog, &self.key.encode()))
            .or_else(|| obstacle(cache, backlog, self.key.size, &self.extents));
        cache.shared.metrics.count_write(&backlog.bucket, reason);
        backlog.queue().push(Entry {
            is_through: reason.is_some(),
            ..Entry::new(self.key)
        });
    }
}

/// Does the work in `tail`.
pub(crate) async fn clear_tail(
    cache: &WriteBack,
    backlog: &Backlog,
    tail: &mut Tail,
) -> Result<(), Error> {
    while let Some(key) = tail.obsolete.last() {
        cache.objects.delete(key).await?;
        tail.obsolete.pop();
    }
    while let Some(hole) = tail.holes.first() {
        store_name(cache, backlog, hole).await?;
        tail.holes.remove(0);
    }
    Ok(())
}
