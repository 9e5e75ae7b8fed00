//! Commits uploads across a failover, and stores values that are in memory by the shortest way.

use std::{convert::Infallible, sync::OnceLock};

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, DynSource, Error, Pool, Upload, WriteOptions, upload_dyn};
use infinicache_host::boxed;
use infinicache_wire::{
    Attributes, Version, WriteId,
    control::{CommitReply, TicketOptions},
    ticket::TicketId,
    write_back::UNFLUSHED,
};

use crate::{
    interrupted_write::{Checkpoint, Resolution},
    leader_client::{LeaderClient, located_value::LocatedValue},
};

/// The new version, or `None` if a condition is not met.
type Stored = Result<Option<Version>, Error>;

impl LeaderClient {
    /// Stores `value`: by calling the leader if that is in this process, and else with a ticket if possible.
    ///
    /// # Errors
    ///
    /// See [`Self::commit_upload`].
    #[boxed]
    pub async fn put(
        &self,
        key: &[u8],
        value: Bytes,
        attributes: Attributes,
        options: &WriteOptions,
    ) -> Stored {
        if let Some(local) = self.local_leader() {
            let checkpoint = self.checkpoint();
            let write = OnceLock::new();
            match (
                local
                    .put(key, value.clone(), &attributes, options, &write)
                    .await,
                write.get(),
            ) {
                (Some(Ok(CommitReply::Stored { version })), _) => {
                    self.observe(version);
                    return Ok(Some(version));
                }
                (Some(Ok(_)), _) => return Ok(None),
                (Some(Err(error)), Some(write)) => {
                    match self.recover(key, *write, options, checkpoint, error).await {
                        Err(Error::NoWrite) => {}
                        stored => return stored,
                    }
                }
                (Some(Err(error)), None) => return Err(error),
                (None, _) => {}
            }
        }
        let pool = self.for_value_in_memory(key, value.len() as u64);
        match pool
            .send_and_commit(key, value.clone(), attributes.clone(), options)
            .await
        {
            Err(Error::NoWrite) => self.send_and_commit(key, value, attributes, options).await,
            stored => stored,
        }
    }

    /// Stores `value` in the backlog of `bucket` with a ticket. Also returns whether the write may be acknowledged.
    ///
    /// # Errors
    ///
    /// After [`Error::NoWrite`] the write can never take effect, and needs a reservation. After any other error,
    /// the value may or may not have been stored.
    #[boxed]
    pub async fn put_in_backlog(
        &self,
        bucket: &str,
        key: &[u8],
        mut value: Bytes,
        attributes: Attributes,
        options: &WriteOptions,
    ) -> Result<Option<(Version, bool)>, Error> {
        let size = value.len() as u64;
        let pool = self.with_claim(size, |direct| direct.claim_ticket(bucket, key, size));
        pool.ticket().ok_or(Error::NoWrite)?;
        let upload = pool.upload(key, Some(size), false, &mut value).await;
        let upload = upload.map_err(|_| Error::NoWrite)?;
        pool.set_attributes(upload.write(), attributes);
        Ok(match Self::commit_once(upload, options).await? {
            CommitOutcome::Stored { version, .. } => Some((version, pool.is_write_safe())),
            CommitOutcome::ConditionFailed { .. } => None,
        })
    }

    #[boxed]
    async fn send_and_commit(
        &self,
        key: &[u8],
        mut value: Bytes,
        attributes: Attributes,
        options: &WriteOptions,
    ) -> Stored {
        let upload = self
            .upload(key, Some(value.len() as u64), false, &mut value)
            .await?;
        self.commit_upload(key, upload, attributes, options).await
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
    ///
    /// # Errors
    ///
    /// See that function.
    #[boxed]
    pub async fn commit_once(
        upload: Upload<Self>,
        options: &WriteOptions,
    ) -> Result<CommitOutcome<LocatedValue, Infallible>, Error> {
        upload.commit(options).await
    }

    /// Makes `upload` the value of `key`. Returns its version, or `None` if a condition is not met.
    ///
    /// # Errors
    ///
    /// Unless the error is [`Error::NoWrite`], the value may or may not have been stored.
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

    /// Commits the `size` bytes that another process has sent for `ticket`.
    ///
    /// # Errors
    ///
    /// See [`Self::commit_upload`].
    #[boxed]
    pub async fn commit_ticket(
        &self,
        key: &Bytes,
        ticket: TicketId,
        size: u64,
        attributes: Attributes,
        options: &WriteOptions,
    ) -> Stored {
        let checkpoint = self.checkpoint();
        let is_unflushed = attributes.get(UNFLUSHED).is_some();
        let tickets = TicketOptions {
            redeems: Some((ticket.secret, key.clone())),
            wants_next: true,
        };
        match self
            .request_commit(ticket.write, size, options, attributes.non_empty(), tickets)
            .await
        {
            Ok((CommitReply::Stored { version }, _)) => Ok(Some(version)),
            Ok((CommitReply::ConditionFailed, _)) => Ok(None),
            // The client has the bytes, and sends them again.
            Ok((CommitReply::Incomplete { .. }, _)) => {
                self.abort(ticket.write);
                Err(Error::Unreachable(
                    "not all members completed the write: the outcome is unknown".into(),
                ))
            }
            // The next leader knows an entry by another write than that of its bytes.
            Err(error) if is_unflushed => Err(error),
            Err(error) => {
                self.recover(key, ticket.write, options, checkpoint, error)
                    .await
            }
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
        if !matches!(error, Error::Connection { .. } | Error::TimedOut(_)) {
            return Err(error);
        }
        match self.resolve_commit(key, write, options, checkpoint).await {
            Resolution::Stored(version) => Ok(Some(version)),
            Resolution::NotStored => Err(Error::NoWrite),
            Resolution::Unknown => Err(error),
        }
    }
}
