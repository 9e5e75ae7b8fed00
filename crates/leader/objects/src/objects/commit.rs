//! Commits a write atomically: it becomes the value of its key, or leaves no trace.
//!
//! A new leader recovers the highest version that has enough complete chunks to be decoded. So a
//! commit has three steps, all under the key lock:
//!
//! 1. Every member completes its chunk. From here on the write can be recovered.
//! 2. The catalog points to the new object.
//! 3. Earlier versions are made unrecoverable, and the lease is confirmed.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Expiry, WriteOptions, full_node_pauses};
use infinicache_erasure::{Code, Geometry};
use infinicache_host::{boxed, fail_point, stall_point, sync_point};
use infinicache_keys::role::ObjectKey;
use infinicache_membership::{
    Epoch, finish_quorum::FinishQuorum, label, quorum_timeout::CALL_TIMEOUT,
};
use infinicache_pool::{Member, Members, Membership};
use infinicache_wire::{
    Attributes, ChunkId, MemberId, Reply, Request, Version, WriteId, inventory,
};
use tokio::time;
use tracing::{Instrument, Span, debug, debug_span, trace};

use super::{
    chunk_holders::ChunkHolders,
    delete::{ChunkDisposal, Cover, Deletes},
    open::Writes,
    quorum_call::{Quorum, QuorumCaller},
};
use crate::{
    capacity::open_writes::OpenWrite,
    gc_queue::GcQueue,
    metadata::{Metadata, key_locks::HeldKeys},
    object::{
        ChunkReclaimer, Content, ExtentList, Object, ObjectRef,
        labels::{guard_label, label_kind, stored_attributes},
    },
};

/// The delays in milliseconds after which a member is asked again for a unit that is still on its way.
/// Their 127 ms carry the largest value of a ticket over a link of 200 Mbit/s.
const LATE_UNIT_PAUSES_MS: [u64; 8] = [0, 1, 2, 4, 8, 16, 32, 64];

/// Returns the tracing span for committing a value of `size` bytes.
pub(super) fn span(write: WriteId, size: u64) -> Span {
    debug_span!("commit", %write, size)
}

/// The metadata of the object that a commit creates.
#[derive(Debug)]
pub(super) struct CommitRecord {
    pub(super) geometry: Geometry,
    pub(super) version: Version,
    expiry: inventory::Expiry,
    /// The object that this write rewrites, keeping its version.
    rewrites: Option<Arc<Object>>,
    /// What the object stands for, if it is a head or an extent.
    content: Option<Content>,
    attributes: Option<Attributes>,
}

impl CommitRecord {
    fn in_place_of(before: Arc<Object>, size: u64, code: Code) -> Self {
        // An empty copy of a head is that head again. Any other copy has all the bytes.
        let content = before.content().filter(|_| size == before.stored_size());
        let content = content.cloned();
        let mut expiry = before.expiration().entry();
        // A plain value is never revalidated, so it must end when the record is due.
        if let (Some(origin), None) = (before.origin_record(), &content) {
            expiry.at_ms = origin.expires_at().unwrap_or(0);
        }
        Self {
            geometry: Geometry::new(size, code),
            version: before.version(),
            expiry,
            attributes: before.attributes().cloned(),
            rewrites: Some(before),
            content,
        }
    }

    /// Describes this version as complete on `members`. It then covers older versions: recovery
    /// finds it instead of them.
    pub(super) fn cover_on<'a>(&self, members: &'a [Arc<Member>]) -> Cover<'a> {
        Cover {
            version: self.version,
            code: self.geometry.code(),
            members,
        }
    }

    /// Returns the label that members store with the chunks.
    pub(super) fn label(&self, ObjectKey { bytes: key, role }: ObjectKey<'_>) -> Bytes {
        let kind = label_kind(role, self.content.as_ref());
        let attributes = stored_attributes(key, self.attributes.as_ref());
        let label = label::encode_kind(
            &kind,
            key,
            &self.geometry,
            self.version,
            self.expiry,
            attributes,
        );
        guard_label(label, role, self.content.as_ref())
    }
}

/// Commits writes and assigns their versions.
pub(super) struct Commits {
    pub(super) metadata: Arc<Metadata>,
    pub(super) members: Arc<Members>,
    pub(super) membership: Arc<Membership>,
    pub(super) writes: Writes,
    pub(super) deletes: Deletes,
    pub(super) holders: ChunkHolders,
    pub(super) quorum: QuorumCaller,
    pub(super) reclaimer: Arc<GcQueue>,
    pub(super) epoch: Epoch,
    /// The counter of the last version that was assigned.
    pub(super) last_counter: AtomicU64,
}

impl Commits {
    /// Commits a write. Commits of one key are serialized by its lock, which may be in `held`.
    pub(super) async fn commit(
        &self,
        write: WriteId,
        size: u64,
        options: &WriteOptions,
        held: &HeldKeys,
    ) -> Result<CommitOutcome<ObjectRef>, Error> {
        sync_point("commit").await;
        let deciding = pin!(self.try_commit(write, size, options, held));
        deciding.instrument(span(write, size)).await
    }

    #[boxed]
    async fn try_commit(
        &self,
        write: WriteId,
        size: u64,
        options: &WriteOptions,
        held: &HeldKeys,
    ) -> Result<CommitOutcome<ObjectRef>, Error> {
        let write = self.writes.open.get(write).ok_or(Error::NoWrite)?;
        if let Err(too_long) = self.writes.check_length(size) {
            self.writes.abort(write.id);
            return Err(too_long);
        }
        if write.size.is_some_and(|declared| declared != size) {
            self.writes.abort(write.id);
            return Err(Error::Refused(
                "committed size differs from the declared size".into(),
            ));
        }
        write.touch();
        if write.state().evicted_previous_value && !options.is_blind() {
            self.writes.abort(write.id);
            let text = "the write depends on the previous value, which was evicted to make space";
            return Err(Error::OutOfMemory(text.into()));
        }

        let _lock = held.lock(&self.metadata.key_locks, &write.key).await;
        let keeps_version = write.state().keeps_version;
        // A rewrite is invisible to clients, so it neither counts as an access nor needs logging.
        let current = if keeps_version {
            self.metadata.peek(&write.key)
        } else {
            held.requester().confirm().await?;
            self.metadata.admit_change(&write.key).await?;
            self.metadata.find(&write.key)
        };
        let version = current.as_ref().map(|ObjectRef(object)| object.version());
        let version_matches = options.replaces.is_none() || options.replaces == version;
        // Substitutes may have changed the members since the rewrite was opened.
        let breaks_promise = write.migration.is_some()
            && current.as_ref().is_some_and(|ObjectRef(object)| {
                let members = write.state().members.clone();
                self.writes
                    .placement
                    .breaks_promise(object, write.code, &members)
            });
        if !options.condition_holds(current.is_some()) || !version_matches || breaks_promise {
            self.writes.abort(write.id);
            // An earlier attempt may have completed enough chunks to be recoverable.
            self.until_aborted_is_deleted(&write).await?;
            // A newer leader may have another value, for which the condition holds.
            self.quorum.confirm_lease().await?;
            return Ok(CommitOutcome::ConditionFailed { current });
        }
        let content = write.state().content.clone();
        let attributes = write.state().attributes.clone();
        // An older release ignores a head or a value with attributes, and would recover the value
        // that it covers, unless it ignores that too.
        let before = current.as_ref().map(|ObjectRef(object)| object);
        let is_as_new = |list: &ExtentList| {
            let before = before.and_then(|it| it.extents());
            before.is_some_and(|it| it.is_composed() || !list.is_composed())
        };
        let may_cover = !matches!(&content, Some(Content::Listed(list)) if !is_as_new(list))
            && (attributes.is_none() || before.is_some_and(|it| it.attributes().is_some()));
        let mut commit_record = match current {
            Some(ObjectRef(before)) if keeps_version => {
                CommitRecord::in_place_of(before, size, write.code)
            }
            current => CommitRecord {
                attributes,
                content,
                ..self.commit_record(
                    write.object_key(),
                    size,
                    write.code,
                    options,
                    current.as_ref(),
                )
            },
        };
        commit_record.version = write.state().version.unwrap_or(commit_record.version);
        let label = commit_record.label(write.object_key());
        let members = write.state().members.clone();
        // Chunks that an earlier attempt completed keep that attempt's version, which may be below
        // the current value's. Only a first attempt is certain to cover it.
        let is_first_attempt = !write.state().finishing || fail_point("cover_of_one_version");
        let cover = (may_cover && is_first_attempt).then_some(commit_record.cover_on(&members));
        // Recovery only trusts members of the view, so chunks on other members do not count.
        let mut incomplete: Vec<u8> = (0u8..)
            .zip(&members)
            .filter(|(_, member)| !self.membership.is_in_view(member))
            .map(|(index, _)| index)
            .collect();
        if incomplete.is_empty() {
            self.mark_finishing(&write)?;
            let finish = |chunk: ChunkId| Request::Finish {
                chunk,
                units: commit_record.geometry.chunk_units(usize::from(chunk.index)),
                label: label.clone(),
            };
            incomplete = self.complete(&write, &members, finish).await?;
        }
        // The write stays open, so the writer can replace these members and commit again.
        if !incomplete.is_empty() {
            debug!(write = %write.id, ?incomplete, "members did not complete their chunks");
            return Ok(CommitOutcome::Incomplete(incomplete));
        }

        stall_point("install").await;
        let replaced = self.install(write.id, &commit_record, &members)?;
        self.supersede_earlier(&write.key, replaced.as_ref(), cover, options.previous)
            .await?;
        let previous = replaced.filter(|it| options.previous && self.metadata.is_live(it));
        Ok(CommitOutcome::Stored {
            version: commit_record.version,
            previous: previous.map(ObjectRef),
        })
    }

    /// Marks a write as possibly recoverable, so that aborting it leaves a tombstone.
    ///
    /// # Errors
    ///
    /// [`Error::NoWrite`] if it was aborted while waiting for the key lock. Its chunks have been
    /// freed, and must not be completed.
    fn mark_finishing(&self, write: &OpenWrite) -> Result<(), Error> {
        let mut state = write.state();
        // An abort closes the write and then reads `finishing`. Checking under the state lock
        // ensures that either the abort sees the flag or this sees the abort.
        self.writes.open.get(write.id).ok_or(Error::NoWrite)?;
        state.finishing = true;
        Ok(())
    }

    /// Assigns the version and the expiry of a write, given its options and the current value.
    pub(super) fn commit_record(
        &self,
        key: ObjectKey<'_>,
        size: u64,
        code: Code,
        options: &WriteOptions,
        current: Option<&ObjectRef>,
    ) -> CommitRecord {
        let at_ms = match (options.expiry, current) {
            (Expiry::At(at), _) => Some(at),
            (Expiry::After(ttl_ms), _) => Some(self.metadata.now_ms().saturating_add(ttl_ms)),
            (Expiry::Keep, Some(found)) => found.expiration().at_ms(),
            (Expiry::Never | Expiry::Keep, _) => self.metadata.default_expiry(key),
        };
        CommitRecord {
            geometry: Geometry::new(size, code),
            version: self.next_version(),
            expiry: inventory::Expiry {
                sequence: 0,
                at_ms: at_ms.unwrap_or(0),
            },
            rewrites: None,
            content: None,
            attributes: None,
        }
    }

    pub(super) fn next_version(&self) -> Version {
        Version {
            epoch: self.epoch.get(),
            counter: self.next_counter(),
        }
    }

    /// Returns the pool's time in microseconds, or the last counter plus 1 if that is greater.
    fn next_counter(&self) -> u64 {
        let now = self.metadata.now_ms().saturating_mul(1000);
        let next = |last: u64| Some(now.max(last + 1));
        let last = self.last_counter.try_update(Relaxed, Relaxed, next);
        last.ok()
            .and_then(next)
            .expect("the update never returns None")
    }

    /// Makes a write the value of its key, after `members` have completed its chunks. Returns the
    /// object that it replaced.
    ///
    /// This does not await, so cancellation cannot leave it half done.
    pub(super) fn install(
        &self,
        write: WriteId,
        commit_record: &CommitRecord,
        members: &[Arc<Member>],
    ) -> Result<Option<Arc<Object>>, Error> {
        let write = self.writes.open.close(write).ok_or(Error::NoWrite)?;
        let object = Object::new(
            write.object_key(),
            write.id,
            commit_record.version,
            commit_record.geometry,
            members.iter().map(|member| member.id).collect(),
            commit_record.expiry.into(),
            self.reclaimer.clone(),
        )
        .with_content(commit_record.content.clone())
        .with_attributes(commit_record.attributes.clone());
        object.residence.set_class(write.class);
        self.writes.settle_reservation(&write, &object);
        // First, or a quota would count an upload's bytes twice for a moment, and evict for them.
        let consumed = std::mem::take(&mut write.state().consumed);
        self.deletes.delete_consumed(consumed);
        let replaced = match &commit_record.rewrites {
            None => self.metadata.catalog.insert(object.clone()),
            Some(before) if self.swap(before, &object) => None,
            Some(_) => return Err(Error::NoWrite),
        };
        if object.counts_for_quotas() {
            // The catalog counts it now. The commit may still wait for the store, and a quota would meanwhile refuse or evict
            // for the same bytes twice.
            write.state().incoming.clear();
        }
        object.claim_extents();
        if commit_record.rewrites.is_none() && object.is_from_client() {
            self.writes.metrics.traffic.record_write();
        }
        let (key, code) = (object.key().escape_ascii(), object.code());
        trace!(event = "value_stored", %key, write = %object.write(), %code, members = ?object.members(), "value stored");
        if self.holders.has_reduced_parity(&object) {
            self.reclaimer.repair(object.clone());
        }
        // A member may have been lost, or started to drain, since it replied.
        for member in members {
            self.holders.evacuate_if_draining(&object, member);
            // While it is in the view, the scan that follows its removal will find this object.
            if !self.members.contains(member.id) && !self.membership.may_be_member(member.id) {
                self.holders.lose_holder(object.clone(), member.id);
            }
        }
        self.holders.record_hosts(&object);
        Ok(replaced)
    }

    /// Replaces `before` with `object` if it is still current, and deletes the one left over.
    fn swap(&self, before: &Arc<Object>, object: &Arc<Object>) -> bool {
        object.reference_bit().inherit(before.reference_bit());
        let is_swapped = self.metadata.catalog.swap(before, object);
        let leftover = if is_swapped { before } else { object };
        if !leftover.residence.is_parked() {
            // The commit waits for this delete while it holds a reference, which may be the last.
            // A second one has the chunks deleted now, instead of when the object is dropped.
            let leftover = leftover.clone();
            self.deletes.delete_in_background(&leftover, "migrated");
        }
        is_swapped
    }

    /// Waits until no earlier value of `key` can be recovered: neither `replaced` nor any that was
    /// removed before. With `keep_readable`, the chunks of `replaced` stay for the caller to read.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if the outcome is unknown.
    pub(super) async fn supersede_earlier(
        &self,
        key: &[u8],
        replaced: Option<&Arc<Object>>,
        cover: Option<Cover<'_>>,
        keep_readable: bool,
    ) -> Result<(), Error> {
        sync_point("supersede").await;
        match replaced {
            Some(replaced) => {
                let disposal = if keep_readable {
                    ChunkDisposal::KeepForReaders
                } else {
                    ChunkDisposal::of(replaced)
                };
                if cover.is_some_and(|cover| self.deletes.delete_covered(replaced, cover, disposal))
                {
                    self.deletes.until_earlier_cleared(key).await?;
                } else {
                    self.deletes.delete(replaced, "replaced", disposal).await?;
                }
            }
            None => self.deletes.until_cleared(key).await?,
        }
        // A newer leader that recovered before the chunks were complete does not have this write.
        self.quorum.confirm_lease().await
    }

    /// Sends `request` to every member to complete its chunk. Returns the indexes of the chunks
    /// that are not complete.
    ///
    /// A member that does not reply is removed from the view, because its chunk may be complete
    /// and must not be recovered.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if such a member could not be removed.
    pub(super) async fn complete(
        &self,
        write: &OpenWrite,
        members: &[Arc<Member>],
        request: impl Fn(ChunkId) -> Request,
    ) -> Result<Vec<u8>, Error> {
        let request = |index: u8| request(write.id.chunk(index.into()));
        let spare = write.code.parity();
        let mut pauses = full_node_pauses();
        let finish = loop {
            let mut finish = Finish::new(members);
            if write.may_overtake_units {
                Box::pin(self.wait_for_units(request, &mut finish)).await;
            }
            self.quorum.call_fast(request, &mut finish).await;
            self.quorum.call(spare, request, &mut finish).await;
            // A write that is on all nodes has no substitute for a full one. The others just reply again.
            let may_succeed = finish.is_any_full && finish.is_reached(&self.membership);
            match pauses.next() {
                Some(pause) if may_succeed => time::sleep(pause).await,
                _ => break finish,
            }
        };
        // If the write was aborted meanwhile, its `Free` may have been lost with a link while this
        // call completed the chunk over the next link.
        if self.writes.open.get(write.id).is_none() {
            let holders = members.iter().map(|member| member.id);
            self.reclaimer.free_all(write.id, holders);
        }
        let incomplete = finish.quorum.incomplete();
        if incomplete.is_empty() {
            return Ok(incomplete);
        }
        let gone = self.membership.until_removed(&finish.gone);
        let are_gone = time::timeout(CALL_TIMEOUT, gone).await.is_ok();
        if are_gone && self.quorum.remove_unresponsive(&finish).await {
            Ok(incomplete)
        } else {
            Err(Error::TimedOut("members did not complete the write".into()))
        }
    }

    /// Repeats `request` to the members that lack a unit, for a short while.
    async fn wait_for_units(
        &self,
        request: impl Fn(u8) -> Request + Copy,
        finish: &mut Finish<'_>,
    ) {
        for pause in LATE_UNIT_PAUSES_MS {
            let mut round = AwaitedUnits { finish, late: 0 };
            self.quorum.call_fast(request, &mut round).await;
            // A member that is silent must be removed, which each further round would delay.
            if round.late == 0 || round.late < round.outstanding().len() {
                return;
            }
            if pause > 0 {
                time::sleep(Duration::from_millis(pause)).await;
            }
        }
    }

    /// Waits until an aborted write can no longer be recovered.
    async fn until_aborted_is_deleted(&self, write: &OpenWrite) -> Result<(), Error> {
        let was_finishing = write.state().finishing;
        if was_finishing {
            self.deletes.until_cleared(&write.key).await?;
        }
        Ok(())
    }
}

/// The state of a call that asks members to complete their chunks of a write.
struct Finish<'a> {
    members: &'a [Arc<Member>],
    quorum: FinishQuorum,
    /// Members that have exited or were lost, and must leave the view.
    gone: Vec<MemberId>,
    /// True if a member had no room for the label.
    is_any_full: bool,
}

impl<'a> Finish<'a> {
    fn new(members: &'a [Arc<Member>]) -> Self {
        Self {
            members,
            quorum: FinishQuorum::new(members.len()),
            gone: Vec::new(),
            is_any_full: false,
        }
    }
}

impl Quorum for Finish<'_> {
    fn record_reply(&mut self, index: u8, member: MemberId, reply: Option<&Reply>) -> bool {
        let is_complete = matches!(reply, Some(Reply::Done { .. }));
        self.quorum.record_reply(index, is_complete);
        self.is_any_full |= reply == Some(&Reply::Full);
        self.gone.extend(reply.is_none().then_some(member));
        true
    }

    fn outstanding(&self) -> Vec<(u8, MemberId)> {
        let unanswered = self.quorum.unanswered();
        unanswered
            .map(|index| (index, self.members[usize::from(index)].id))
            .collect()
    }

    fn is_reached(&self, _: &Membership) -> bool {
        self.quorum.unanswered().next().is_none()
    }
}

/// A round of [`Finish`] in which a member that lacks a unit stays outstanding.
struct AwaitedUnits<'a, 'b> {
    finish: &'a mut Finish<'b>,
    /// The number of such members.
    late: usize,
}

impl Quorum for AwaitedUnits<'_, '_> {
    fn record_reply(&mut self, index: u8, member: MemberId, reply: Option<&Reply>) -> bool {
        let is_late = reply == Some(&Reply::Incomplete);
        self.late += usize::from(is_late);
        !is_late && self.finish.record_reply(index, member, reply)
    }

    fn outstanding(&self) -> Vec<(u8, MemberId)> {
        self.finish.outstanding()
    }

    fn is_reached(&self, membership: &Membership) -> bool {
        self.finish.is_reached(membership)
    }
}
