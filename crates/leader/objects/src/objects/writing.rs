//! The steps of a write, for callers that need more than [`Pool`] offers.

use std::{
    convert::Infallible,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Source, Upload, WriteOptions};
use infinicache_host::{boxed, fail_point, stall_point};
use infinicache_keys::database::Database;
use infinicache_wire::{MemberId, control::Opened, hidden_database::PINS_KEY};

use super::Objects;
use crate::{
    capacity::open_writes::{Migration, PartWrite, ReserveMode},
    object::{Object, ObjectRef},
};

impl Objects {
    /// Checks that clients may write a stored key.
    ///
    /// Keys of a job that has ended are read-only. So are keys with an origin, because after an eviction readers would
    /// get the origin's older value again.
    pub fn check_writable(&self, key: &[u8]) -> Result<(), Error> {
        let policies = &self.shared.metadata.policies;
        if self.has_ended(key) {
            return Err(Error::Refused("the job of this key has ended".into()));
        }
        if policies.has_origin(key) {
            return Err(belongs_to_origin());
        }
        Ok(())
    }

    /// Returns whether a stored key belongs to a job whose `until` time has passed.
    pub fn has_ended(&self, key: &[u8]) -> bool {
        self.shared.metadata.policies.has_ended(key, || self.now())
    }

    /// Returns the pool's time as a `SystemTime`, which policies use.
    pub fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.now_ms())
    }

    /// Waits for the log and for the holders of leases, before a change to the locked `key`.
    pub async fn admit_change(&self, key: &[u8]) -> Result<(), Error> {
        self.shared.metadata.admit_change(key).await
    }

    /// Opens a write, on the members in `proposal` if they are suitable. A `blind` write may evict
    /// the previous value of its key if there is no space for both. With `part`, `key` is its extent's.
    #[boxed]
    pub async fn open_write(
        &self,
        key: Bytes,
        size: Option<u64>,
        blind: bool,
        room_for: ReserveMode,
        proposal: &[MemberId],
        part: Option<PartWrite>,
    ) -> Result<Opened, Error> {
        self.writes()
            .open_on(key, size, blind, room_for, proposal, part)
            .await
    }

    /// Like [`Self::upload`], for bytes that come from no client.
    pub async fn store(
        &self,
        key: &[u8],
        size: u64,
        mut source: impl Source,
    ) -> Result<Upload<Self>, Error> {
        self.upload_from(key, size, false, &mut source).await
    }

    /// Calls [`Upload::commit`]. Other crates use this, because each would compile the whole commit again.
    #[boxed]
    pub async fn commit_upload(
        upload: Upload<Self>,
        options: &WriteOptions,
    ) -> Result<CommitOutcome<ObjectRef, Infallible>, Error> {
        upload.commit(options).await
    }

    /// Returns a handle without locks, whose writes rewrite existing values as `migration` says.
    pub fn for_migration(&self, migration: Migration) -> Self {
        Self {
            migration: Some(migration),
            ..self.without_locks()
        }
    }

    /// Returns a handle with the same locks, whose writes fail rather than evict a recently used only copy.
    pub fn sparing(&self) -> Self {
        Self {
            is_sparing: true,
            ..self.clone()
        }
    }

    /// Commits a copy of `object` under the same version. Returns whether `object` was still current.
    #[boxed]
    pub async fn commit_in_place(
        &self,
        upload: Upload<Self>,
        object: &Object,
    ) -> Result<bool, Error> {
        let write = self.writes().find(upload.write());
        write.ok_or(Error::NoWrite)?.state().keeps_version = true;
        self.writes()
            .set_attributes(upload.write(), upload.size(), object.attributes())
            .await?;
        stall_point("commit_restored").await;
        let replaces = (!fail_point("restore_if_current")).then(|| object.version());
        // Lock across all commit attempts. After a delete between two, the first could be recovered.
        let held = self.lock(&[Bytes::copy_from_slice(object.key())]).await;
        // A head and the value that it was copied to share a version. The empty head must not replace
        // that value.
        let current = self.shared.metadata.peek(object.key());
        if object.is_head() && !current.is_some_and(|it| it.is_head()) {
            return Ok(false);
        }
        let options = WriteOptions {
            replaces,
            ..WriteOptions::default()
        };
        let outcome = Self::commit_upload(upload.through(held), &options).await?;
        Ok(matches!(outcome, CommitOutcome::Stored { .. }))
    }

    /// Returns whether moving `bytes` costs the leader more than handing the transfer to a worker does: above 1 MiB.
    pub fn is_bulk(&self, bytes: u64) -> bool {
        bytes > self.shared.metadata.policies.page_bytes() / 8
    }

    /// Wakes nodes if none is awake, waits as long as a write would, and returns whether one is awake.
    #[boxed]
    pub async fn wake_first_nodes(&self) -> bool {
        let is_awake = || !self.shared.nodes.members().all().is_empty();
        if !is_awake() {
            // This write is never committed.
            let key = Database::UPLOADS.encode(PINS_KEY.as_bytes());
            let _ = self.upload_head(&key, None, None).await;
        }
        is_awake()
    }
}

/// Returns the error for a write of a key that has an origin.
pub fn belongs_to_origin() -> Error {
    Error::Refused("the key belongs to an origin: change it there, then DEL it".into())
}
