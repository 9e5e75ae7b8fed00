//! Writes a value from another process than the leader's: open, send, commit.
//!
//! [`LeaderClient::upload`] opens a write and sends its units, and [`LeaderClient::commit_upload`] commits it.
//! [`LeaderClient::put`] does both for a value in memory, which it can send again.

use std::{convert::Infallible, sync::OnceLock};

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, DynSource, Error, Upload, WriteOptions, upload_dyn};
use infinicache_host::boxed;
use infinicache_wire::{Attributes, Version, WriteId, control::CommitReply, ticket};

use crate::{
    interrupted_write::{Checkpoint, Resolution},
    leader_client::{LeaderClient, located_value::LocatedValue},
    local_leader::LocalLeader,
};

/// The size up to which it pays to read a stream into memory, because [`LeaderClient::put`] can then save round trips.
pub const MAX_SHORT_VALUE_BYTES: usize = ticket::MAX_BYTES as usize;

/// The maximum number of times that a value is sent.
const MAX_ATTEMPTS: u32 = 4;

/// The failure of a write, by the step that has failed.
#[derive(Debug, thiserror::Error)]
pub enum PutError {
    /// The value was not stored.
    #[error(transparent)]
    Upload(Error),
    /// Unless the error is [`Error::NoWrite`], the value may or may not have been stored.
    #[error(transparent)]
    Commit(Error),
}

impl From<PutError> for Error {
    fn from(error: PutError) -> Self {
        let (PutError::Upload(error) | PutError::Commit(error)) = error;
        error
    }
}

/// The new version, or `None` if a condition is not met.
type Stored = Result<Option<Version>, PutError>;

impl LeaderClient {
    /// Stores `value`, and sends it again if an attempt ends without effect. Returns its version, or `None` if a
    /// condition is not met. For `blind`, see [`Pool::open`](infinicache_engine::Pool::open).
    ///
    /// # Errors
    ///
    /// Fails like the last attempt.
    #[boxed]
    pub async fn put(
        &self,
        key: &[u8],
        value: Bytes,
        blind: bool,
        attributes: Attributes,
        options: &WriteOptions,
    ) -> Stored {
        let mut attempts = 1;
        loop {
            let checkpoint = self.checkpoint();
            match self
                .put_once(key, value.clone(), blind, &attributes, options, checkpoint)
                .await
            {
                Err(error)
                    if attempts < MAX_ATTEMPTS && self.may_repeat(&error, checkpoint).await =>
                {
                    attempts += 1;
                }
                stored => return stored,
            }
        }
    }

    async fn put_once(
        &self,
        key: &[u8],
        mut value: Bytes,
        blind: bool,
        attributes: &Attributes,
        options: &WriteOptions,
        checkpoint: Checkpoint,
    ) -> Stored {
        if let Some(local) = self.local_leader()
            && let Some(stored) = self
                .call_leader(local, key, value.clone(), attributes, options, checkpoint)
                .await
        {
            return stored;
        }
        let size = value.len() as u64;
        let client = self.with_ticket(key, size);
        let upload = client.upload(key, Some(size), blind, &mut value).await;
        let upload = upload.map_err(PutError::Upload)?;
        self.commit_upload(key, upload, attributes.clone(), options)
            .await
    }

    /// Has the leader in this process store `value`. Returns `None` if it no longer leads, and has done nothing.
    async fn call_leader(
        &self,
        local: &dyn LocalLeader,
        key: &[u8],
        value: Bytes,
        attributes: &Attributes,
        options: &WriteOptions,
        checkpoint: Checkpoint,
    ) -> Option<Stored> {
        let write = OnceLock::new();
        let reply = local.put(key, value, attributes, options, &write).await?;
        Some(match (reply, write.get()) {
            (Ok(CommitReply::Stored { version }), _) => {
                self.observe(version);
                Ok(Some(version))
            }
            (Ok(_), _) => Ok(None),
            (Err(error), Some(write)) => {
                self.recover(key, *write, options, checkpoint, error).await
            }
            (Err(error), None) => Err(PutError::Upload(error)),
        })
    }

    /// Returns whether a write that began at `checkpoint` should be sent again. This may wait for the next leader.
    #[boxed]
    async fn may_repeat(&self, error: &PutError, checkpoint: Checkpoint) -> bool {
        match error {
            PutError::Upload(Error::NoWrite) | PutError::Commit(Error::NoWrite) => true,
            PutError::Upload(error)
                if is_interruption(error) || matches!(error, Error::Lost { .. }) =>
            {
                self.has_failed_over(checkpoint).await
            }
            // Another attempt would fail too, or could apply the write twice.
            _ => false,
        }
    }

    /// Calls [`upload_dyn`]. Other crates use this, because each would compile the whole write again.
    ///
    /// # Errors
    ///
    /// See that function.
    #[boxed]
    pub async fn upload(
        &self,
        key: &[u8],
        size: Option<u64>,
        blind: bool,
        source: &mut dyn DynSource,
    ) -> Result<Upload<Self>, Error> {
        upload_dyn(self, key, size, blind, source).await
    }

    /// Calls [`Upload::commit`]. Unlike [`Self::commit_upload`], it does not ask the next leader after a failure.
    #[boxed]
    pub(crate) async fn commit_once(
        upload: Upload<Self>,
        options: &WriteOptions,
    ) -> Result<CommitOutcome<LocatedValue, Infallible>, Error> {
        upload.commit(options).await
    }

    /// Makes `upload` the value of `key`. Returns its version, or `None` if a condition is not met.
    ///
    /// # Errors
    ///
    /// [`PutError::Commit`] if the commit fails, and the next leader does not have the value either.
    #[boxed]
    pub async fn commit_upload(
        &self,
        key: &[u8],
        upload: Upload<Self>,
        attributes: Attributes,
        options: &WriteOptions,
    ) -> Stored {
        let write = upload.write();
        self.set_attributes(write, attributes);
        let checkpoint = self.checkpoint();
        match Self::commit_once(upload, options).await {
            Ok(CommitOutcome::Stored { version, .. }) => Ok(Some(version)),
            Ok(CommitOutcome::ConditionFailed { .. }) => Ok(None),
            Err(error) => self.recover(key, write, options, checkpoint, error).await,
        }
    }

    /// Returns the result of a commit that has failed with `error`, as far as the next leader knows it.
    #[boxed]
    async fn recover(
        &self,
        key: &[u8],
        write: WriteId,
        options: &WriteOptions,
        checkpoint: Checkpoint,
        error: Error,
    ) -> Stored {
        if !is_interruption(&error) {
            return Err(PutError::Commit(error));
        }
        match self.resolve_commit(key, write, options, checkpoint).await {
            Resolution::Stored(version) => Ok(Some(version)),
            Resolution::NotStored => Err(PutError::Commit(Error::NoWrite)),
            Resolution::Unknown => Err(PutError::Commit(error)),
        }
    }
}

/// Returns whether a failover may have caused `error`.
fn is_interruption(error: &Error) -> bool {
    matches!(
        error,
        Error::Unreachable(_) | Error::Connection { .. } | Error::TimedOut(_)
    )
}
