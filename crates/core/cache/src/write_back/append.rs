//! Commits an entry, and decides whether its writer has to wait for the flush.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::{clock, task};
use infinicache_membership::label;
use infinicache_wire::{Attributes, Version, write_back::ThroughReason};

use super::{admission::may_append, risk::risk, store::Head};
use crate::{
    cache::Cache,
    keys::backlog_key::EntryKey,
    metadata::{
        backlog::{Backlog, queue::Entry},
        catalog::Object,
        extent_list::ExtentList,
        extents::Slice,
    },
};

/// How long a commit waits for the earlier ones of its bucket.
const TAIL_TIMEOUT: Duration = Duration::from_secs(20);

/// A write or delete whose conditions hold.
#[derive(Default)]
pub(crate) struct Change {
    /// The stored key of the object.
    pub(crate) owner: Bytes,
    /// See [`EntryKey::began`].
    pub(crate) began: Version,
    pub(crate) is_delete: bool,
    pub(crate) slices: Vec<Slice>,
    pub(crate) attributes: Attributes,
    /// The stored key of the upload that it completes, and the prefix of that upload's parts.
    pub(crate) upload: Vec<Bytes>,
    /// The parts and then the record of that upload.
    pub(crate) consumed: Vec<Arc<Object>>,
}

/// Commits `change`, and returns its version. `held` must have the lock of its object.
///
/// # Cancellation
///
/// The commit continues, because the queue must get every entry that the nodes have.
pub(crate) async fn append(
    held: Cache,
    backlog: Arc<Backlog>,
    change: Change,
) -> Result<Version, Error> {
    let committing = task::spawn(async move {
        held.metadata().admit_change(&change.owner).await?;
        commit(&held.without_locks(), &backlog, change).await
    });
    let interrupted = |_| Error::TimedOut("the commit was interrupted".into());
    committing.await.map_err(interrupted)?
}

async fn commit(cache: &Cache, backlog: &Backlog, change: Change) -> Result<Version, Error> {
    let metadata = cache.metadata();
    let busy = || Error::Unreachable("earlier writes of the bucket are still committing".into());
    let mut tail = clock::within(TAIL_TIMEOUT, backlog.tail.lock())
        .await
        .ok_or_else(busy)?;
    clear_tail(cache, &mut tail).await?;

    let size = change.slices.iter().map(Slice::len).sum();
    cache.writes().check_composed_length(size)?;
    let extents = Vec::from_iter(change.slices.iter().map(|it| it.extent.key().clone()));
    let risk_of_extents = || extents.iter().find_map(|it| risk(cache, backlog, it));
    let reason = obstacle(cache, backlog, size).or_else(risk_of_extents);
    let key = EntryKey {
        owner: change.owner,
        sequence: backlog.queue().next_sequence(),
        size,
        version: cache.next_version(),
        began: change.began,
        is_delete: change.is_delete,
        is_through: reason.is_some(),
    };
    let stored = key.encode();
    let upload = Vec::from_iter(change.upload.iter().map(|it| &it[..]));
    let head = Head {
        list: ExtentList::compose(&metadata.extents, &stored, change.slices, &upload, None),
        attributes: change.attributes,
        version: Some(key.version),
        consumed: change.consumed,
    };
    // From here on the list keeps its extents from being evicted.
    if extents.iter().any(|it| metadata.catalog.peek(it).is_none()) {
        return Err(Error::NoWrite);
    }
    let result = head.store(cache, &stored).await;
    if metadata.catalog.peek(&stored).is_none() {
        *tail = Some(stored);
        return result.and(Err(Error::NoWrite));
    }

    // Only now is it known where the entry itself is.
    let reason = reason
        .or_else(|| risk(cache, backlog, &stored))
        .or_else(risk_of_extents);
    cache
        .metrics()
        .write_back
        .count_write(&backlog.bucket, reason);
    let version = key.version;
    let entry = Entry {
        is_through: reason.is_some(),
        ..Entry::new(key)
    };
    backlog.change(|it| it.push(entry));
    result.map(|()| version)
}

/// Deletes the object in [`Backlog::tail`].
pub(super) async fn clear_tail(cache: &Cache, tail: &mut Option<Bytes>) -> Result<(), Error> {
    if let Some(key) = tail {
        cache.delete(key).await?;
    }
    *tail = None;
    Ok(())
}

/// Returns why no write of `size` bytes can be acknowledged from the pool, wherever its chunks are.
fn obstacle(cache: &Cache, backlog: &Backlog, size: u64) -> Option<ThroughReason> {
    if !cache.peers_recover(label::WRITE_BACK) {
        Some(ThroughReason::OldProxy)
    } else {
        (!may_append(cache, backlog, size)).then_some(ThroughReason::Backlog)
    }
}
