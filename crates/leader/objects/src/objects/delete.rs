//! Deletes replaced and removed objects on their members.
//!
//! A new leader can recover a value while k of its chunks are on members of the view. So a delete
//! is durable once fewer than k are left. Until then a tombstone tracks the outstanding members,
//! and those that do not acknowledge in time are removed from the view.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::join_all, stream};
use infinicache_engine::{Error, HotCache};
use infinicache_erasure::{Code, UNIT_MAX};
use infinicache_host::{boxed, clock, fail_point, task};
use infinicache_membership::{
    delete_quorum::DeleteQuorum,
    quorum_timeout::{CALL_TIMEOUT, QuorumTimeout, STRAGGLER_TIMEOUT},
};
use infinicache_pool::{Member, Membership};
use infinicache_wire::{ChunkId, MemberId, Reply, Request, Version, WriteId};
use tokio::time;
use tracing::trace;

use super::quorum_call::{Quorum, QuorumCaller, UNKNOWN_OUTCOME};
use crate::{
    gc_queue::{GcQueue, GcTask},
    metadata::{Metadata, key_changes::Change, tombstones::KeyTombstones},
    metrics::Metrics,
    object::{Content, Object},
};

/// How long the delete of a covered single-unit chunk may wait to be sent with another request.
const LINGER: Duration = Duration::from_millis(25);

/// How long the deletes of a completed upload's parts stay out of the completion's way.
const CONSUMED_DELAY: Duration = Duration::from_millis(10);

/// How long a client's request waits for deletes that it has sent itself, after it has waited in vain for queued ones.
const LAST_CHANCE: Duration = Duration::from_millis(250);

/// The number of keys whose overdue deletes are resent concurrently. A large eviction can leave a million, and a burst of
/// those would itself make healthy members late.
const PARALLEL_RETRIES: usize = 64;

/// The way in which members dispose of a deleted object's chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChunkDisposal {
    /// The chunks become unrecoverable, but stay readable until the last reader drops the object.
    KeepForReaders,
    /// The chunks are freed immediately, because only the caller references the object.
    FreeNow,
}

impl ChunkDisposal {
    /// Returns the disposal for an object that the caller no longer needs.
    pub(super) fn of(object: &Arc<Object>) -> Self {
        if Arc::strong_count(object) == 1 {
            Self::FreeNow
        } else {
            Self::KeepForReaders
        }
    }

    fn request(self, chunk: ChunkId, removed: u64) -> Request {
        match self {
            Self::KeepForReaders => Request::Delete { chunk, removed },
            Self::FreeNow => Request::Free { chunk, removed },
        }
    }
}

/// A new value whose chunks are complete on all of `members`, with the same version.
#[derive(Clone, Copy)]
pub(super) struct Cover<'a> {
    pub(super) version: Version,
    pub(super) code: Code,
    pub(super) members: &'a [Arc<Member>],
}

/// Deletes objects that were removed from the catalog. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Deletes {
    pub(super) membership: Arc<Membership>,
    pub(super) quorum: QuorumCaller,
    pub(super) metadata: Arc<Metadata>,
    pub(super) reclaimer: Arc<GcQueue>,
    pub(super) hot_cache: HotCache,
    pub(super) metrics: Arc<Metrics>,
    /// The parity of the pool's full code.
    pub(super) parity: usize,
}

impl Deletes {
    /// Deletes an object that was removed from the catalog on its members. Waits until neither it
    /// nor an earlier value of its key can be recovered.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if the outcome is unknown.
    #[boxed]
    pub(super) async fn delete(
        &self,
        object: &Arc<Object>,
        reason: &'static str,
        disposal: ChunkDisposal,
    ) -> Result<(), Error> {
        self.mark_deleted(object, reason);
        let removed = self.metadata.catalog.removals().own();
        let request = |index| disposal.request(object.chunk(usize::from(index)), removed);
        let was_freed = |index, member| {
            if disposal == ChunkDisposal::FreeNow {
                object.mark_freed(usize::from(index), member);
            }
        };
        if !self.try_delete_fast(object, request, was_freed).await {
            // The tombstone comes first, so that it remains if this call fails or is cancelled.
            let quorum = self.add_tombstone_of(object);
            if fail_point("delete_quorum") {
                self.delete_outstanding(object, &quorum);
                return Ok(());
            }
            let acknowledged = |index, member| {
                self.chunk_freed(object.chunk(usize::from(index)), member);
                was_freed(index, member);
            };
            let call = ChunkUpdate {
                quorum,
                acknowledged,
            };
            let spare = object.code().parity();
            self.call_until_reached(call, spare, request).await?;
        }
        self.until_earlier_cleared(object.key()).await
    }

    /// Waits until the values of `key` before the one just deleted cannot be recovered.
    pub(super) async fn until_earlier_cleared(&self, key: &[u8]) -> Result<(), Error> {
        if fail_point("earlier_tombstones") {
            return Ok(());
        }
        self.until_cleared(key).await
    }

    /// Deletes `object` without waiting, if its replacement covers it. Returns whether it does.
    ///
    /// It is covered if each member holds the same chunk of both values. A new leader that finds
    /// enough old chunks then finds as many new ones, and picks the higher version. This holds
    /// only in memory, because a disk may lose the new chunk and keep the old one.
    pub(super) fn delete_covered(
        &self,
        object: &Object,
        cover: Cover<'_>,
        disposal: ChunkDisposal,
    ) -> bool {
        let Cover {
            version,
            code,
            members,
        } = cover;
        let holders = object.held_by();
        let is_covered = |&(index, id): &(u8, MemberId)| {
            let member = &members[usize::from(index)];
            member.id == id && member.class.is_memory()
        };
        // A value from the backing store may come from a leader whose clock was ahead.
        if object.version() >= version
            || object.code() != code
            || !holders.iter().all(is_covered) && !fail_point("covered_in_place")
            || self.metadata.tombstones.has_orphans(object.write())
        {
            return false;
        }
        self.mark_deleted(object, "replaced");
        let removed = self.metadata.catalog.removals().own();
        // Do not delay the delete of a large value. Units that clients send directly are not
        // ordered behind it, and may need the space.
        let is_one_stripe = object.stored_size() <= (code.data() * UNIT_MAX) as u64;
        let latest = clock::now()
            + if is_one_stripe {
                LINGER
            } else {
                Duration::ZERO
            };
        for index in holders.into_iter().map(|(index, _)| usize::from(index)) {
            let member = &members[index];
            member.piggyback(disposal.request(object.chunk(index), removed), latest);
            if disposal == ChunkDisposal::FreeNow {
                object.mark_freed(index, member.id);
            }
        }
        true
    }

    /// Tries to delete a replicated value in one round trip. Returns whether all members
    /// acknowledged, which is the common case and needs no tombstone.
    async fn try_delete_fast(
        &self,
        object: &Object,
        request: impl Fn(u8) -> Request,
        was_freed: impl Fn(u8, MemberId),
    ) -> bool {
        let quorum = DeleteQuorum::new(object.code().data(), object.held_by());
        if !quorum.needs_all() {
            return false;
        }
        let unacknowledged = UnacknowledgedDelete {
            deletes: self,
            object,
        };
        let mut call = ChunkUpdate {
            quorum,
            acknowledged: was_freed,
        };
        self.quorum.call_fast(request, &mut call).await;
        unacknowledged.disarm();
        call.outstanding().is_empty() && !self.metadata.tombstones.has_orphans(object.write())
    }

    /// Deletes an object that was removed from the catalog, without waiting for its members.
    pub(crate) fn delete_in_background(&self, object: &Arc<Object>, reason: &'static str) {
        self.mark_deleted(object, reason);
        let quorum = self.add_tombstone_of(object);
        // Dropping the last reference frees the chunks. If readers hold others, that may take long,
        // so make the chunks unrecoverable now.
        if Arc::strong_count(object) > 1 {
            self.delete_outstanding(object, &quorum);
        }
    }

    /// Removes `object` if it is still current, and deletes it in the background. Returns whether it was.
    pub(crate) fn remove(
        &self,
        object: &Arc<Object>,
        change: Change,
        reason: &'static str,
    ) -> bool {
        let is_removed = self.metadata.catalog.remove(object, change);
        if is_removed {
            self.delete_in_background(object, reason);
        }
        is_removed
    }

    /// Deletes an extent or a page, if it is still in the catalog.
    pub(crate) fn delete_internal(&self, object: &Arc<Object>) {
        self.remove(object, Change::Evicted, "part");
    }

    /// Deletes the extent or page with the stored `key`, which no value needs.
    pub(crate) fn delete_unused(&self, key: &[u8]) {
        // A migration may swap the object between the two calls.
        while let Some(object) = self.metadata.catalog.peek(key) {
            self.delete_internal(&object);
        }
    }

    /// Removes the parts of a completed upload and, as the last of `objects`, its record. The label
    /// of the new value keeps a new leader from recovering them.
    pub(crate) fn delete_consumed(&self, mut objects: Vec<Arc<Object>>) {
        let catalog = &self.metadata.catalog;
        objects.retain(|it| catalog.remove(it, Change::Deleted));
        let Some(record) = objects.pop() else { return };
        self.delete_in_background(&record, "deleted");
        let deletes = self.clone();
        task::spawn(async move {
            // There may be 10,000, so the reply does not wait for them.
            time::sleep(CONSUMED_DELAY).await;
            for part in objects {
                deletes.delete_in_background(&part, "deleted");
                tokio::task::consume_budget().await;
            }
        });
    }

    /// Removes a backed-up object or an origin's head from its members, but keeps its key. Returns
    /// whether it did, which it does not while the key is locked.
    pub(crate) fn park(&self, object: &Arc<Object>) -> bool {
        let (key, residence) = (object.key(), &object.residence);
        let backup = residence.backup().filter(|it| it.is_durable());
        let content = object.origin_record().cloned().map(Content::Paged);
        let can_park = !residence.is_parked() && (backup.is_some() || content.is_some());
        let Some(_lock) = can_park
            .then(|| self.metadata.key_locks.try_lock(key))
            .flatten()
        else {
            return false;
        };
        let expiration = object.expiration().entry().into();
        let parked = Object::parked(
            object.object_key(),
            object.write(),
            object.version(),
            backup,
            expiration,
            self.reclaimer.clone(),
        )
        .with_content(content)
        .with_attributes(object.attributes().cloned());
        parked.reference_bit().inherit(object.reference_bit());
        let is_parked = self.metadata.catalog.swap(object, &parked);
        if is_parked {
            self.delete_in_background(object, "parked");
        }
        is_parked
    }

    /// Removes an object on the cache's own initiative. Returns `false` if it is no longer current,
    /// is kept by a journal, or if its key is locked or has tombstones.
    pub(crate) fn discard(&self, object: &Arc<Object>, reason: &'static str) -> bool {
        let (key, metadata) = (object.key(), &self.metadata);
        let lock = metadata
            .key_locks
            .try_lock(key)
            .filter(|_| !metadata.tombstones.has(key) && !metadata.is_kept_by_journal(object));
        let is_removed = lock.is_some() && metadata.catalog.evict_one(object);
        if is_removed {
            self.delete_in_background(object, reason);
        }
        is_removed
    }

    fn delete_outstanding(&self, object: &Object, quorum: &DeleteQuorum<MemberId>) {
        for (index, member) in quorum.outstanding() {
            let chunk = object.chunk(usize::from(index));
            self.reclaimer.push(GcTask::Delete(chunk, member));
        }
    }

    /// Marks an object as dead, drops it from the hot cache and counts the removal.
    fn mark_deleted(&self, object: &Object, reason: &'static str) {
        trace!(event = "value_removed", key = %object.key().escape_ascii(), write = %object.write(), reason, "value removed");
        object.retire();
        self.hot_cache.remove(object.write(), &object.geometry());
        self.metrics.removed(reason, 1);
        if let Some(Content::Extent(extent)) = object.content() {
            self.metadata.extents.record_removal(extent);
        }
    }

    fn add_tombstone_of(&self, object: &Object) -> DeleteQuorum<MemberId> {
        let (key, write) = (object.key(), object.write());
        self.add_tombstone(key, write, object.code().data(), object.held_by())
    }

    /// Adds a tombstone for the chunks on `holders`, unless too few are left to be recovered.
    pub(super) fn add_tombstone(
        &self,
        key: &[u8],
        write: WriteId,
        data: usize,
        holders: impl IntoIterator<Item = (u8, MemberId)>,
    ) -> DeleteQuorum<MemberId> {
        let now = clock::now();
        let quorum = self
            .metadata
            .tombstones
            .begin(key, write, data, holders, now);
        if let Some(key_tombstones) = self.metadata.tombstones.of(key) {
            self.collect_tombstones(&key_tombstones);
        }
        quorum
    }

    /// Sends `request` to the holders of `object` until its old state cannot be recovered. Members
    /// that do not reply in time are removed from the view.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if the outcome is unknown.
    pub(super) async fn update_chunks(
        &self,
        object: &Object,
        request: impl Fn(u8) -> Request,
    ) -> Result<(), Error> {
        let quorum =
            self.metadata
                .tombstones
                .quorum(object.write(), object.code().data(), object.held_by());
        let mut call = ChunkUpdate {
            quorum,
            acknowledged: |_, _| (),
        };
        if call.quorum.needs_all() {
            self.quorum.call_fast(&request, &mut call).await;
        }
        let spare = object.code().parity();
        self.call_until_reached(call, spare, request).await
    }

    async fn call_until_reached(
        &self,
        mut call: ChunkUpdate<impl Fn(u8, MemberId)>,
        spare: usize,
        request: impl Fn(u8) -> Request,
    ) -> Result<(), Error> {
        self.quorum.call(spare, request, &mut call).await;
        if call.is_reached(&self.membership) || self.quorum.remove_unresponsive(&call).await {
            Ok(())
        } else {
            Err(UNKNOWN_OUTCOME)
        }
    }

    /// Waits until no removed value of `key` can be recovered, from the nodes or the backing store.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if the outcome is unknown.
    pub(crate) async fn until_cleared(&self, key: &[u8]) -> Result<(), Error> {
        if !fail_point("withdrawal_durable") {
            self.metadata.until_logged(key).await?;
        }
        let Some(key_tombstones) = self.metadata.tombstones.of(key) else {
            return Ok(());
        };
        let mut changes = self.membership.changes();
        let mut timeout = QuorumTimeout::new(clock::now());
        loop {
            // Register before checking, so that no acknowledgement is missed in between.
            let mut acknowledged = std::pin::pin!(key_tombstones.acknowledgements().notified());
            acknowledged.as_mut().enable();
            if self.collect_tombstones(&key_tombstones) {
                return Ok(());
            }
            let end = timeout.deadline(key_tombstones.pending_members().len(), self.parity);
            tokio::select! {
                biased;
                () = acknowledged => {}
                Ok(()) = changes.changed() => {}
                () = time::sleep_until(end.into()) => {
                    if timeout.is_over(clock::now(), end) {
                        break;
                    }
                }
            }
        }
        self.remove_unacknowledged(&key_tombstones, LAST_CHANCE)
            .await
    }

    /// Like [`Self::until_cleared`], for every key that currently has tombstones and `matches`.
    pub(super) async fn until_all_cleared(
        &self,
        matches: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Error> {
        for key in self.metadata.tombstones.keys() {
            if matches(&key) {
                self.until_cleared(&key).await?;
            }
        }
        Ok(())
    }

    /// Removes the members that have not acknowledged the deletes of a key from the view, unless they do so within
    /// `timeout`.
    async fn remove_unacknowledged(
        &self,
        key_tombstones: &KeyTombstones,
        timeout: Duration,
    ) -> Result<(), Error> {
        if !fail_point("queued_deletes_are_sent") {
            self.delete_now(key_tombstones, timeout).await;
        }
        let removed = self
            .membership
            .remove_unresponsive(&key_tombstones.pending_members())
            .await;
        if self.collect_tombstones(key_tombstones) || removed {
            Ok(())
        } else {
            Err(UNKNOWN_OUTCOME)
        }
    }

    /// Sends the outstanding deletes of a key to the members that are connected, and waits up to `timeout` for them.
    ///
    /// The deletes may still be queued behind others. Removing a member for that would spend parity without a failure.
    async fn delete_now(&self, key_tombstones: &KeyTombstones, timeout: Duration) {
        let removed = self.metadata.catalog.removals().own();
        let delete = async |(chunk, member)| {
            let link = self.quorum.members.get(member).and_then(|it| it.link());
            let Some(link) = link else { return };
            let request = Request::Delete { chunk, removed };
            if let Reply::Done { .. } = link.call_within(request, timeout).await {
                self.chunk_freed(chunk, member);
            }
        };
        join_all(key_tombstones.chunks_left().into_iter().map(delete)).await;
    }

    /// Resends the deletes of overdue tombstones, and removes the members that still hold them up from the view.
    ///
    /// A member that had no link at the first attempt may respond by now, and then keeps nothing
    /// that a new leader could recover.
    pub(crate) async fn retry_overdue(&self) {
        let overdue = self.metadata.tombstones.overdue(clock::now(), CALL_TIMEOUT);
        let retrying = stream::iter(overdue).for_each_concurrent(
            PARALLEL_RETRIES,
            |key_tombstones| async move {
                // An earlier key may have removed the same members. A failure is retried in the next round.
                if !self.collect_tombstones(&key_tombstones) {
                    let _ = self
                        .remove_unacknowledged(&key_tombstones, STRAGGLER_TIMEOUT)
                        .await;
                }
            },
        );
        retrying.boxed().await;
    }

    /// Records that `member` has deleted or freed `chunk`.
    pub(crate) fn chunk_freed(&self, chunk: ChunkId, member: MemberId) {
        let may_be_member = |member| self.membership.may_be_member(member);
        self.metadata
            .tombstones
            .acknowledged(chunk, member, may_be_member);
    }

    /// Drops the tombstones of a key that are no longer needed. Returns whether none is left.
    fn collect_tombstones(&self, key_tombstones: &KeyTombstones) -> bool {
        let may_be_member = |member| self.membership.may_be_member(member);
        self.metadata
            .tombstones
            .collect(key_tombstones, may_be_member)
    }
}

/// The state of a call that changes chunks until their old state cannot be recovered.
struct ChunkUpdate<A> {
    quorum: DeleteQuorum<MemberId>,
    acknowledged: A,
}

impl<A: Fn(u8, MemberId)> Quorum for ChunkUpdate<A> {
    fn record_reply(&mut self, index: u8, member: MemberId, reply: Option<&Reply>) -> bool {
        // A member that does not know the chunk does not hold it.
        let is_acknowledged = matches!(reply, Some(Reply::Done { .. } | Reply::NotFound));
        if is_acknowledged {
            self.quorum.acknowledged(index, member);
            (self.acknowledged)(index, member);
        }
        is_acknowledged
    }

    fn outstanding(&self) -> Vec<(u8, MemberId)> {
        self.quorum.outstanding().collect()
    }

    fn is_reached(&self, membership: &Membership) -> bool {
        self.quorum
            .is_reached(|member| membership.may_be_member(member))
    }
}

/// A guard that adds a tombstone if a delete is cancelled before the members have replied.
struct UnacknowledgedDelete<'a> {
    deletes: &'a Deletes,
    object: &'a Object,
}

impl UnacknowledgedDelete<'_> {
    /// Drops the guard without adding a tombstone.
    fn disarm(self) {
        std::mem::forget(self);
    }
}

impl Drop for UnacknowledgedDelete<'_> {
    fn drop(&mut self) {
        self.deletes.add_tombstone_of(self.object);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::OneNode;

    #[tokio::test]
    async fn fast_delete_leaves_no_tombstone() {
        let node = OneNode::new().await;
        let object = node.object(100);
        let retired = node
            .cache
            .shared
            .deletes
            .delete(&object, "replaced", ChunkDisposal::FreeNow);
        retired.await.unwrap();
        assert_eq!(node.cache.shared.metadata.tombstones.len(), 0);
        assert_eq!(object.members(), [None, None]);
    }

    #[tokio::test]
    async fn cancelled_delete_leaves_a_tombstone() {
        let node = OneNode::new().await;
        let object = node.object(100);
        node.pool.stop_replying();
        {
            let retiring =
                node.cache
                    .shared
                    .deletes
                    .delete(&object, "replaced", ChunkDisposal::FreeNow);
            let retiring = std::pin::pin!(retiring);
            assert!(futures_util::poll!(retiring).is_pending());
        }
        let key_tombstones = node.cache.shared.metadata.tombstones.of(b"key").unwrap();
        assert_eq!(key_tombstones.pending_members(), [node.member]);
    }

    #[tokio::test]
    async fn cover_needs_newer_version_same_code_and_members() {
        let node = OneNode::new().await;
        let object = node.object(100);
        let holder = node.pool.nodes.members().get(node.member).unwrap();
        let (same, others) = (
            [holder.clone(), holder.clone()],
            [holder, Arc::new(Member::of(MemberId(99)))],
        );
        let of_epoch = |epoch| Version { epoch, counter: 9 };
        let cover = Cover {
            version: of_epoch(1),
            code: object.code(),
            members: &same,
        };
        let covers = |cover| {
            node.cache
                .shared
                .deletes
                .delete_covered(&object, cover, ChunkDisposal::FreeNow)
        };
        assert!(!covers(Cover {
            version: of_epoch(0),
            ..cover
        }));
        assert!(!covers(Cover {
            code: Code::new(2, 0).unwrap(),
            ..cover
        }));
        assert!(!covers(Cover {
            members: &others,
            ..cover
        }));
        assert!(!object.is_dead());
        assert!(covers(cover));
        assert_eq!(object.members(), [None, None]);
    }
}
