//! A small value is stored in one exchange with its members.
//!
//! A large value is sent unit by unit and completed at its commit. Here the value is at hand, and
//! its terms are known: so each member is sent the one unit that there is, already labelled with
//! what it is to be, and has a complete chunk when it answers. All that happens under the key lock.
//!
//! Where that does not go smoothly, no client sees a change, and the value goes the long way, which
//! knows what to do about members that fail.

use std::{convert::Infallible, ops::Range};

use bytes::{Buf, Bytes};
use infinicache_engine::{CommitOutcome, Error, Pool, WriteOptions, read::reserve};
use infinicache_wire::{ChunkId, LabelledUnit, NodeClass, Request, WriteId, checksum};
use tracing::Instrument;

use super::{Cache, commit};
use crate::{
    capacity::open_writes::{OpenWrite, RoomFor},
    metadata::catalog::{Object, ObjectRef},
};

impl Cache {
    /// Whether a value of this length can be stored in one exchange.
    pub(crate) fn is_small(&self, size: u64) -> bool {
        (1..=self.shared.settings.small_value).contains(&size)
    }

    /// Makes a value that is at hand the one of its key: in one exchange if it is small, else by an
    /// [upload](Self::upload).
    ///
    /// # Errors
    ///
    /// As those of an upload and its commit.
    pub(crate) async fn put(
        &self,
        key: &[u8],
        value: Bytes,
        terms: &WriteOptions,
    ) -> Result<CommitOutcome<ObjectRef, Infallible>, Error> {
        let size = value.len() as u64;
        self.shared.writes.check_length(size)?;
        if !terms.previous
            && self.is_small(size)
            && let Some(outcome) = self.store_small(key, &value, terms).await?
        {
            return Ok(outcome);
        }
        // A condition that does not hold now spares the nodes the value.
        if terms.condition.is_some() {
            let current = self.shared.metadata.find(key);
            if !terms.condition_holds(current.is_some()) {
                self.shared.metadata.until_logged(key).await?;
                return Ok(CommitOutcome::ConditionFailed { current });
            }
        }
        // Its future would make that of each small value several times as large.
        let uploading = async {
            let upload = self.upload(key, size, terms.is_blind(), value).await?;
            upload.commit(terms).await
        };
        Box::pin(uploading).await
    }

    /// Stores a small value; `None` if it has to be [uploaded](Self::upload).
    ///
    /// What was there before is not given back.
    ///
    /// # Errors
    ///
    /// As those of a commit.
    async fn store_small(
        &self,
        key: &[u8],
        value: &Bytes,
        terms: &WriteOptions,
    ) -> Result<Option<CommitOutcome<ObjectRef, Infallible>>, Error> {
        let size = value.len() as u64;
        let pool = self.shared.settings.code;
        let policies = &self.shared.metadata.policies;
        let copies = policies.code(key, Some(size), pool);
        if (copies.data(), copies.parity()) != (1, pool.parity())
            || policies.of(key, |it| it.class) > Some(NodeClass::Memory)
        {
            return Ok(None);
        }
        let _memory = reserve(&self.shared.budget, value.len()).await?;
        let _lock = self.held.lock(&self.shared.metadata.key_locks, key).await;
        self.shared.metadata.admit_change(key).await?;
        let current = self.shared.metadata.find(key);
        if !terms.condition_holds(current.is_some()) {
            // A later run may know another value.
            self.shared.quorum.confirm_lease().await?;
            return Ok(Some(CommitOutcome::ConditionFailed { current }));
        }
        let placement = &self.shared.writes.placement;
        let placed = match current
            .as_ref()
            .and_then(|it| placement.in_place_of(&it.0, size))
        {
            Some(placed) => Ok(placed),
            None => {
                placement
                    .of_group(copies, self.shared.settings.small_value)
                    .await
            }
        };
        let Ok((code, members)) = placed else {
            return Ok(None);
        };
        let commit_record =
            self.shared
                .commits
                .commit_record(key, size, code, terms, current.as_ref());
        drop(current);
        let Some(whole) = LabelledUnit::new(&commit_record.label(key), value) else {
            return Ok(None);
        };
        let key = Bytes::copy_from_slice(key);
        let writes = &self.shared.writes;
        let id = writes.open().next_id();
        let write = OpenWrite::new(id, key.clone(), code, Some(size), false, members.clone());
        let write = write.with_room_for(RoomFor::Whole);
        let opened = writes.open_write(write).await?;
        let attempt = AbortGuard(self, opened.write);
        let write = self
            .shared
            .writes
            .open()
            .get(opened.write)
            .ok_or(Error::NoWrite)?;
        write.state().finishing = true;
        self.shared.metrics.served().taken_in(size);
        let unit = whole.unit();
        let store = |chunk: ChunkId| Request::Store {
            chunk,
            checksum: checksum(chunk, 0, &unit),
            labelled: whole.clone(),
        };
        let span = commit::span(opened.write, size);
        let completing = self.shared.commits.complete(&write, &members, store);
        if !completing.instrument(span).await?.is_empty() {
            return Ok(None);
        }

        let replaced = self
            .shared
            .commits
            .install(opened.write, &commit_record, &members)?;
        drop(attempt);
        self.shared.hot_cache.keep(opened.write, unit);
        self.shared
            .commits
            .supersede_earlier(
                &key,
                replaced.as_ref(),
                Some(commit_record.on(&members)),
                false,
            )
            .await?;
        Ok(Some(CommitOutcome::Stored {
            version: commit_record.version,
            previous: None,
        }))
    }

    /// A part of a small value from memory, if that is there.
    pub(crate) fn at_hand(&self, found: &ObjectRef, range: Range<u64>) -> Option<Bytes> {
        let ObjectRef(object) = found;
        let mut value = self.shared.hot_cache.get(object.write(), object.size())?;
        self.shared
            .metrics
            .served()
            .given_out(range.end - range.start);
        assert!(range.end <= value.len() as u64, "{range:?} of {object:?}");
        // A slice would count one more reference to it, where all cores do.
        value.truncate(range.end as usize);
        value.advance(range.start as usize);
        Some(value)
    }

    /// Keeps a small value that was read from its members.
    pub(super) fn keep_hot(&self, object: &Object, pieces: &[Bytes]) {
        let is_whole = pieces.len() == 1 && pieces[0].len() as u64 == object.size();
        if is_whole && object.parts().is_none() && self.shared.hot_cache.takes(object.size()) {
            // What was read is a part of a larger buffer, and of the budget.
            let copy = Bytes::copy_from_slice(&pieces[0]);
            self.shared.hot_cache.keep(object.write(), copy);
            // It may have been retired between the two.
            if object.is_dead() {
                self.shared.hot_cache.drop_value(object.write());
            }
        }
    }
}

/// A write that is given up when this is dropped, unless it was entered.
struct AbortGuard<'a>(&'a Cache, WriteId);

impl Drop for AbortGuard<'_> {
    fn drop(&mut self) {
        self.0.abort(self.1);
    }
}
