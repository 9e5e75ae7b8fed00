//! Stores a small value in one round trip to its members.
//!
//! A large value is sent unit by unit and completed at its commit. For a small value, the bytes and
//! the write options are known up front. So each member receives the only unit together with its
//! label, and has a complete chunk when it replies. All of this happens under the key lock.
//!
//! If a member fails, clients see no change, and the value falls back to an ordinary upload, which
//! can replace members.

use std::{convert::Infallible, mem};

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Pool, WriteOptions, read::reserve};
use infinicache_host::boxed;
use infinicache_wire::{ChunkId, LabelledUnit, NodeClass, Request, WriteId, checksum};
use tracing::Instrument;

use super::{Objects, commit};
use crate::{
    capacity::open_writes::{OpenWrite, ReserveMode},
    object::ObjectRef,
};

impl Objects {
    /// Returns whether a value of `size` bytes can be stored in one round trip.
    pub fn is_small(&self, size: u64) -> bool {
        (1..=self.shared.settings.small_value_bytes).contains(&size)
    }

    /// Stores a value that is already in memory: in one round trip if it is small, otherwise by an
    /// [upload](Self::upload).
    ///
    /// # Errors
    ///
    /// Fails like an upload and its commit.
    #[boxed]
    pub async fn put(
        &self,
        key: &[u8],
        value: Bytes,
        options: &WriteOptions,
    ) -> Result<CommitOutcome<ObjectRef, Infallible>, Error> {
        let size = value.len() as u64;
        self.shared.writes.check_length(size)?;
        if !options.previous
            && self.is_small(size)
            && let Some(outcome) = self.store_small(key, &value, options).await?
        {
            return Ok(outcome);
        }
        // Check the condition early, to avoid sending a value that would be rejected.
        if options.condition.is_some() {
            let current = self.shared.metadata.find(key);
            if !options.condition_holds(current.is_some()) {
                self.shared.metadata.until_logged(key).await?;
                return Ok(CommitOutcome::ConditionFailed { current });
            }
        }
        // Boxed, or the future for every small value would be several times larger.
        let uploading = async {
            let upload = self.upload(key, size, options.is_blind(), value).await?;
            Self::commit_upload(upload, options).await
        };
        Box::pin(uploading).await
    }

    /// Stores a small value. Returns `None` if it has to be [uploaded](Self::upload) instead.
    ///
    /// The outcome never includes the previous value.
    ///
    /// # Errors
    ///
    /// Fails like a commit.
    async fn store_small(
        &self,
        key: &[u8],
        value: &Bytes,
        options: &WriteOptions,
    ) -> Result<Option<CommitOutcome<ObjectRef, Infallible>>, Error> {
        let size = value.len() as u64;
        let pool = self.shared.settings.code;
        let policies = &self.shared.metadata.policies;
        let copies = policies.code(key, Some(size), pool);
        let object_key = self.shared.metadata.classify(key);
        let placement = &self.shared.writes.placement;
        if (copies.data(), copies.parity()) != (1, pool.parity())
            || policies.of(key, |it| it.class) > Some(NodeClass::Memory)
            || placement.follows_content(object_key, Some(size))
        {
            return Ok(None);
        }
        let _memory = reserve(&self.shared.budget, value.len()).await?;
        let _lock = self.held.lock(&self.shared.metadata.key_locks, key).await;
        self.held.requester().confirm().await?;
        self.shared.metadata.admit_change(key).await?;
        let current = self.shared.metadata.find(key);
        if !options.condition_holds(current.is_some()) {
            // A newer leader may have another value, for which the condition holds.
            self.shared.quorum.confirm_lease().await?;
            return Ok(Some(CommitOutcome::ConditionFailed { current }));
        }
        let placed = match current
            .as_ref()
            .and_then(|it| placement.in_place_of(&it.0, size))
        {
            Some(placed) => Ok(placed),
            None => {
                placement
                    .place_in_group(copies, self.shared.settings.small_value_bytes)
                    .await
            }
        };
        let Ok((code, members)) = placed else {
            return Ok(None);
        };
        let commit_record =
            self.shared
                .commits
                .commit_record(object_key, size, code, options, current.as_ref());
        // An extra reference would keep the replaced chunks from being freed immediately.
        drop(current);
        let Some(labelled_unit) = LabelledUnit::new(&commit_record.label(object_key), value) else {
            return Ok(None);
        };
        let key = Bytes::copy_from_slice(key);
        let writes = &self.shared.writes;
        let id = writes.open.next_id_for(&key);
        let role = object_key.role;
        let mut write = OpenWrite::new(id, key.clone(), role, code, Some(size), members.clone());
        write.reserve_mode = ReserveMode::Whole;
        let opened = match writes.open_write(write).await {
            // An upload can overflow to the next class.
            Err(Error::OutOfMemory(_)) if placement.has_classes() => return Ok(None),
            opened => opened?,
        };
        let attempt = AbortGuard {
            objects: self,
            write: opened.write,
        };
        let write = writes.open.get(opened.write).ok_or(Error::NoWrite)?;
        // `Store` completes the chunk, so from here on an abort must leave a tombstone.
        write.state().finishing = true;
        self.shared.metrics.traffic.add_bytes_in(size);
        let unit = labelled_unit.unit();
        let store = |chunk: ChunkId| Request::Store {
            chunk,
            checksum: checksum(chunk, 0, &unit),
            labelled: labelled_unit.clone(),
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
        // The write is closed, so an abort would only lock the table to find nothing.
        mem::forget(attempt);
        self.shared
            .settings
            .hot_cache
            .insert_value(opened.write, unit);
        self.shared
            .commits
            .supersede_earlier(
                &key,
                replaced.as_ref(),
                Some(commit_record.cover_on(&members)),
                false,
            )
            .await?;
        Ok(Some(CommitOutcome::Stored {
            version: commit_record.version,
            previous: None,
        }))
    }
}

/// A guard that aborts a write when dropped, unless the write was committed.
struct AbortGuard<'a> {
    objects: &'a Objects,
    write: WriteId,
}

impl Drop for AbortGuard<'_> {
    fn drop(&mut self) {
        self.objects.abort(self.write);
    }
}
