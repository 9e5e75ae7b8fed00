//! A write becomes the value of its key, or leaves no trace.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Expiry, WriteOptions};
use infinicache_erasure::{Code, Geometry};
use infinicache_host::{fail_point, stall_point, sync_point};
use infinicache_membership::{
    Epoch, finish_quorum::FinishQuorum, label, quorum_timeout::CALL_TIMEOUT,
};
use infinicache_pool::{Member, Members, Membership};
use infinicache_wire::{ChunkId, MemberId, Reply, Request, Version, WriteId, inventory};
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
    gc_queue::{GcQueue, GcTask},
    keys::database::Database,
    metadata::{
        Metadata,
        catalog::{ChunkReclaimer, Object, ObjectRef, object::label_kind},
        key_locks::HeldKeys,
        parts::Parts,
    },
};

/// The span of the commit of a value of `size` bytes.
pub(super) fn span(write: WriteId, size: u64) -> Span {
    debug_span!("commit", %write, size)
}

/// What a write is to become.
#[derive(Debug)]
pub(super) struct CommitRecord {
    pub(super) geometry: Geometry,
    pub(super) version: Version,
    expiry: inventory::Expiry,
    /// The object that it is to take the place of, as the same value.
    same: Option<Arc<Object>>,
    /// The parts of the value, if the write is its head.
    parts: Option<Parts>,
}

impl CommitRecord {
    fn in_place_of(before: Arc<Object>, code: Code) -> Self {
        Self {
            geometry: Geometry::new(before.size(), code),
            version: before.version(),
            expiry: before.expiration().entry(),
            same: Some(before),
            parts: None,
        }
    }

    pub(super) fn on<'a>(&self, members: &'a [Arc<Member>]) -> Cover<'a> {
        Cover {
            version: self.version,
            code: self.geometry.code(),
            members,
        }
    }

    /// What its members are to keep with its chunks.
    pub(super) fn label(&self, key: &[u8]) -> Bytes {
        let kind = label_kind(key, self.parts.as_ref());
        label::encode_kind(kind, key, &self.geometry, self.version, self.expiry)
    }
}

/// Commits writes: each becomes the value of its key, or leaves no trace.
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
    /// The number of the last commit.
    pub(super) last: AtomicU64,
}

impl Commits {
    /// Decides a commit, one at a time for each key. The caller may hold the key.
    pub(super) async fn commit(
        &self,
        write: WriteId,
        size: u64,
        terms: &WriteOptions,
        held: &HeldKeys,
    ) -> Result<CommitOutcome<ObjectRef>, Error> {
        sync_point("commit").await;
        let deciding = pin!(self.decide(write, size, terms, held));
        deciding.instrument(span(write, size)).await
    }

    async fn decide(
        &self,
        write: WriteId,
        size: u64,
        terms: &WriteOptions,
        held: &HeldKeys,
    ) -> Result<CommitOutcome<ObjectRef>, Error> {
        let write = self.writes.open().get(write).ok_or(Error::NoWrite)?;
        if let Err(too_long) = self.writes.check_length(size) {
            self.writes.give_up(write.id);
            return Err(too_long);
        }
        if write.size.is_some_and(|told| told != size) {
            self.writes.give_up(write.id);
            return Err(Error::Refused(
                "the value is not as long as it may be".into(),
            ));
        }
        write.touch();
        if write.state().evicted_own && !terms.is_blind() {
            self.writes.give_up(write.id);
            let text = "the value before made room for this one, whose terms depend on it";
            return Err(Error::OutOfMemory(text.into()));
        }

        let _lock = held.lock(&self.metadata.key_locks, &write.key).await;
        let keeps_version = write.state().keeps_version;
        let current = if keeps_version {
            self.metadata.peek(&write.key)
        } else {
            self.metadata.admit_change(&write.key).await?;
            self.metadata.find(&write.key)
        };
        let version = current.as_ref().map(|ObjectRef(object)| object.version());
        let takes_its_place = terms.replaces.is_none() || terms.replaces == version;
        if !terms.condition_holds(current.is_some()) || !takes_its_place {
            self.writes.give_up(write.id);
            // An earlier attempt may have come as far as to be found.
            self.close_aborted(&write).await?;
            // And a later run may know another value.
            self.quorum.confirm_lease().await?;
            return Ok(CommitOutcome::ConditionFailed { current });
        }
        let parts = write.state().parts.clone();
        // A proxy of an earlier version ignores a head, and would find the value beneath it.
        let may_cover =
            parts.is_none() || current.as_ref().is_some_and(|it| it.0.parts().is_some());
        let mut commit_record = match current {
            Some(ObjectRef(before)) if keeps_version => {
                CommitRecord::in_place_of(before, write.code)
            }
            current => self.commit_record(&write.key, size, write.code, terms, current.as_ref()),
        };
        commit_record.parts = parts;
        let label = commit_record.label(&write.key);
        let members = write.state().members.clone();
        // Chunks that an earlier attempt has completed keep its version, which may be below the current.
        let is_first_attempt = !write.state().finishing || fail_point("cover_of_one_version");
        let cover = (may_cover && is_first_attempt).then_some(commit_record.on(&members));
        // Whose chunks do not count cannot be relied on.
        let mut incomplete: Vec<u8> = (0u8..)
            .zip(&members)
            .filter(|(_, member)| !self.membership.counts(member))
            .map(|(index, _)| index)
            .collect();
        if incomplete.is_empty() {
            self.begin_to_finish(&write)?;
            let finish = |chunk: ChunkId| Request::Finish {
                chunk,
                units: commit_record.geometry.chunk_units(usize::from(chunk.index)),
                label: label.clone(),
            };
            incomplete = self.complete(&write, &members, finish).await?;
        }
        if !incomplete.is_empty() {
            debug!(write = %write.id, ?incomplete, "members did not complete their chunks");
            return Ok(CommitOutcome::Incomplete(incomplete));
        }

        stall_point("install").await;
        let replaced = self.install(write.id, &commit_record, &members)?;
        self.supersede_earlier(&write.key, replaced.as_ref(), cover, terms.previous)
            .await?;
        let previous = replaced.filter(|it| terms.previous && self.metadata.is_live(it));
        Ok(CommitOutcome::Stored {
            version: commit_record.version,
            previous: previous.map(ObjectRef),
        })
    }

    /// From now on a write can be found, and has a tombstone if it is given up.
    ///
    /// # Errors
    ///
    /// [`Error::NoWrite`] if it was given up while other changes of its key were waited for: what
    /// its members hold has been freed, and must not be completed.
    fn begin_to_finish(&self, write: &OpenWrite) -> Result<(), Error> {
        let mut state = write.state();
        // It is closed before it is looked whether it was finishing.
        self.writes.open().get(write.id).ok_or(Error::NoWrite)?;
        state.finishing = true;
        Ok(())
    }

    /// What a write is to become, by its terms and the value that is there now.
    pub(super) fn commit_record(
        &self,
        key: &[u8],
        size: u64,
        code: Code,
        terms: &WriteOptions,
        current: Option<&ObjectRef>,
    ) -> CommitRecord {
        let at_ms = match (terms.expiry, current) {
            (Expiry::At(at), _) => Some(at),
            (Expiry::After(ttl_ms), _) => Some(self.metadata.now_ms().saturating_add(ttl_ms)),
            (Expiry::Keep, Some(found)) => found.0.expiration().at_ms(),
            (Expiry::Never | Expiry::Keep, _) => self.metadata.default_expiry(key),
        };
        CommitRecord {
            geometry: Geometry::new(size, code),
            version: self.next_version(),
            expiry: inventory::Expiry {
                sequence: 0,
                at_ms: at_ms.unwrap_or(0),
            },
            same: None,
            parts: None,
        }
    }

    pub(super) fn next_version(&self) -> Version {
        Version {
            epoch: self.epoch.get(),
            counter: self.next_counter(),
        }
    }

    /// The time of a commit by the pool's clock in microseconds, or one more than that of the last.
    fn next_counter(&self) -> u64 {
        let now = self.metadata.now_ms().saturating_mul(1000);
        let next = |last: u64| Some(now.max(last + 1));
        let last = self.last.fetch_update(Relaxed, Relaxed, next);
        last.ok()
            .and_then(next)
            .expect("there is always a next one")
    }

    /// Makes a write the value of its key, now that `members` have completed its chunks; returns
    /// the value that was.
    ///
    /// Nothing waits here: either all of it happens or none.
    pub(super) fn install(
        &self,
        write: WriteId,
        commit_record: &CommitRecord,
        members: &[Arc<Member>],
    ) -> Result<Option<Arc<Object>>, Error> {
        let write = self.writes.open().close(write).ok_or(Error::NoWrite)?;
        let object = Object::new(
            write.key.as_ref().into(),
            write.id,
            commit_record.version,
            commit_record.geometry,
            members.iter().map(|member| member.id).collect(),
            commit_record.expiry.into(),
            self.reclaimer.clone(),
        )
        .with_parts(commit_record.parts.clone());
        self.metadata.heads.insert(&object);
        object.residence.set_class(write.class);
        self.writes.return_unused(&write, &object);
        let replaced = match &commit_record.same {
            None => self.metadata.catalog.insert(object.clone()),
            Some(before) if self.swap(before, &object) => None,
            Some(_) => return Err(Error::NoWrite),
        };
        if commit_record.same.is_none() && !Database::is_internal(object.key()) {
            self.writes.metrics.served().record_write();
        }
        let (key, code) = (object.key().escape_ascii(), object.code());
        trace!(event = "value_stored", %key, write = %object.write(), %code, members = ?object.members(), "value stored");
        if self.holders.lacks_parity(&object) {
            self.reclaimer.repair(object.clone());
        }
        // A member may have been lost between its answer and now, or be about to go.
        for member in members {
            self.holders.follow_draining(&object, member);
            // Its objects are looked for once the view is rid of it.
            if !self.members.contains(member.id) && !self.membership.may_be_member(member.id) {
                self.holders.lose_holder(object.clone(), member.id);
            }
        }
        Ok(replaced)
    }

    /// Puts `object` in the place of `before`, unless that has just gone.
    fn swap(&self, before: &Arc<Object>, object: &Arc<Object>) -> bool {
        object.reference_bit().inherit(before.reference_bit());
        let is_swapped = self.metadata.catalog.swap(before, object);
        let left = if is_swapped { before } else { object };
        if !left.residence.is_parked() {
            self.deletes.delete_in_background(left, "migrated");
        }
        is_swapped
    }

    /// Returns once no earlier value of a key can be found any more: what was replaced, of which
    /// the chunks stay if it is still `wanted`, and what was removed before.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if it is not known whether that is so.
    pub(super) async fn supersede_earlier(
        &self,
        key: &[u8],
        replaced: Option<&Arc<Object>>,
        cover: Option<Cover<'_>>,
        wanted: bool,
    ) -> Result<(), Error> {
        sync_point("supersede").await;
        match replaced {
            Some(replaced) => {
                let disposal = if wanted {
                    ChunkDisposal::Dead
                } else {
                    ChunkDisposal::of(replaced)
                };
                if cover.is_some_and(|cover| self.deletes.delete_covered(replaced, cover, disposal))
                {
                    self.deletes.until_earlier_done(key).await?;
                } else {
                    Box::pin(self.deletes.delete(replaced, "replaced", disposal)).await?;
                }
            }
            None => self.deletes.until_done(key).await?,
        }
        self.quorum.confirm_lease().await
    }

    /// Has every member complete its chunk, as `request` asks it to; those that did not.
    ///
    /// A member that does not say is removed: its chunk may be complete, and must not be found.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if it could not be.
    pub(super) async fn complete(
        &self,
        write: &OpenWrite,
        members: &[Arc<Member>],
        request: impl Fn(ChunkId) -> Request,
    ) -> Result<Vec<u8>, Error> {
        let request = |index| {
            request(ChunkId {
                write: write.id,
                index,
            })
        };
        let mut finish = Finish {
            members,
            quorum: FinishQuorum::new(members.len()),
            gone: Vec::new(),
        };
        self.quorum.call_at_once(request, &mut finish).await;
        let spare = write.code.parity();
        self.quorum.call(spare, request, &mut finish).await;
        // If the write was aborted meanwhile, its `Free` may have been lost with a link while this call
        // completed the chunk over the next one.
        if self.writes.open().get(write.id).is_none() {
            for (index, member) in (0..).zip(members) {
                let chunk = ChunkId {
                    write: write.id,
                    index,
                };
                self.reclaimer.push(GcTask::Free(chunk, member.id));
            }
        }
        let incomplete = finish.quorum.incomplete();
        if incomplete.is_empty() {
            return Ok(incomplete);
        }
        let gone = self.membership.until_gone(&finish.gone);
        let are_gone = time::timeout(CALL_TIMEOUT, gone).await.is_ok();
        if are_gone && self.quorum.remove_silent(&finish).await {
            Ok(incomplete)
        } else {
            Err(Error::TimedOut("members did not complete the write".into()))
        }
    }

    /// A write that is given up is gone for good.
    async fn close_aborted(&self, write: &OpenWrite) -> Result<(), Error> {
        let was_finishing = write.state().finishing;
        if was_finishing {
            self.deletes.until_done(&write.key).await?;
        }
        Ok(())
    }
}

/// Members are asked to complete their chunks of a write.
struct Finish<'a> {
    members: &'a [Arc<Member>],
    quorum: FinishQuorum,
    /// Members that the view has to be rid of.
    gone: Vec<MemberId>,
}

impl Quorum for Finish<'_> {
    fn answered(&mut self, index: u8, member: MemberId, reply: Option<&Reply>) -> bool {
        let is_complete = matches!(reply, Some(Reply::Done { .. }));
        self.quorum.record_reply(index, is_complete);
        self.gone.extend(reply.is_none().then_some(member));
        true
    }

    fn outstanding(&self) -> Vec<(u8, MemberId)> {
        let silent = self.quorum.unanswered();
        silent
            .map(|index| (index, self.members[usize::from(index)].id))
            .collect()
    }

    fn is_reached(&self, _: &Membership) -> bool {
        self.quorum.unanswered().next().is_none()
    }
}
