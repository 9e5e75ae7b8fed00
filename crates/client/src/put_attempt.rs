//! The steps of a put, and what to do when one of them fails.

use std::io;

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, DynSource, Error as EngineError, Pieces, Pool, Upload};
use infinicache_host::boxed;
use infinicache_remote::{Checkpoint, LeaderClient, Resolution};
use infinicache_wire::ticket;

use crate::{
    error::{Error, ErrorKind},
    metadata::Version,
    options::PutOptions,
    value_source::ReadAhead,
};

/// The maximum number of times that a value is sent.
const MAX_ATTEMPTS: u32 = 4;

/// A failed attempt to store a value.
enum Failure {
    /// The write ended without effect, because its connection or its leader was lost.
    Aborted(Error),
    /// The upload failed, possibly because of a failover since the checkpoint.
    Interrupted(Error, Checkpoint),
    /// Another attempt would fail too, or could apply the write twice.
    Final(Error),
}

impl Failure {
    /// Returns whether the value should be sent again. This may wait for the next leader.
    async fn should_retry(&self, proxy: &LeaderClient) -> bool {
        match self {
            Self::Aborted(_) => true,
            Self::Interrupted(_, checkpoint) => Box::pin(proxy.has_failed_over(*checkpoint)).await,
            Self::Final(_) => false,
        }
    }

    fn into_error(self) -> Error {
        let (Self::Aborted(error) | Self::Interrupted(error, _) | Self::Final(error)) = self;
        error
    }
}

/// Stores a value, and sends it again if a failover ends the write without effect.
#[boxed]
pub(crate) async fn store_bytes(
    proxy: &LeaderClient,
    key: &[u8],
    value: Bytes,
    options: PutOptions,
) -> Result<Version, Error> {
    let options = options.size(value.len() as u64);
    let mut attempts = 1;
    loop {
        let pool = proxy.for_value_in_memory(key, value.len() as u64);
        let failure = match store(&pool, key, &mut value.clone(), options).await {
            Ok(version) => return Ok(version),
            Err(failure) => failure,
        };
        drop(pool);
        if attempts == MAX_ATTEMPTS || !failure.should_retry(proxy).await {
            return Err(failure.into_error());
        }
        attempts += 1;
    }
}

/// Stores the value of `source`. A short one is first read into memory, because a write with a ticket must be
/// able to send its value again.
#[boxed]
pub(crate) async fn store_source(
    proxy: &LeaderClient,
    key: &[u8],
    source: &mut dyn DynSource,
    options: PutOptions,
) -> Result<Version, Error> {
    // Whole stripes, so that the start of a long value needs no copy.
    let limit = (ticket::MAX_BYTES as usize + 1).next_multiple_of(proxy.full_stripe());
    let length = options.size.map_or(limit, |size| size as usize);
    // The write waits for more memory while it holds this, so several stripes must fit beside it.
    let may_read_ahead = options.size.is_none_or(|size| size <= ticket::MAX_BYTES)
        && proxy.may_use_tickets()
        && proxy.budget().spare() >= limit;
    let memory = may_read_ahead.then(|| proxy.budget().reserve_spare(length));
    let mut head = Pieces::default();
    if let Some(mut memory) = memory.flatten() {
        let failed = |error: io::Error| Error::from_engine(error.into());
        let bytes = source.read_boxed(length).await.map_err(failed)?;
        if options.size.is_some() && bytes.len() < length {
            let text = format!("value is shorter than its declared size of {length} bytes");
            return Err(failed(io::Error::new(io::ErrorKind::UnexpectedEof, text)));
        }
        let bytes = memory.split(bytes.len()).hold(bytes);
        drop(memory);
        if bytes.len() < limit {
            return store_bytes(proxy, key, bytes, options).await;
        }
        head.extend([bytes]);
    }
    let stored = store(proxy, key, &mut ReadAhead { head, tail: source }, options).await;
    stored.map_err(Failure::into_error)
}

/// Makes one attempt to store a value.
#[boxed]
async fn store(
    proxy: &LeaderClient,
    key: &[u8],
    source: &mut dyn DynSource,
    options: PutOptions,
) -> Result<Version, Failure> {
    let upload = send(proxy, key, source, options, proxy.checkpoint()).await?;
    commit(proxy, key, upload, options, proxy.checkpoint()).await
}

/// Sends a value to the nodes. `checkpoint` precedes the opening of the write.
async fn send(
    pool: &LeaderClient,
    key: &[u8],
    source: &mut dyn DynSource,
    options: PutOptions,
    checkpoint: Checkpoint,
) -> Result<Upload<LeaderClient>, Failure> {
    let is_blind = options.write_options().is_blind();
    let sent = pool.upload(key, options.size, is_blind, source).await;
    sent.map_err(|error| match error {
        EngineError::NoWrite => Failure::Aborted(Error::WRITE_ABORTED),
        EngineError::Unreachable(_)
        | EngineError::Connection { .. }
        | EngineError::TimedOut(_)
        | EngineError::Lost { .. } => Failure::Interrupted(Error::from_engine(error), checkpoint),
        error => Failure::Final(Error::from_engine(error)),
    })
}

/// Commits an upload. `checkpoint` precedes the first commit request.
async fn commit(
    proxy: &LeaderClient,
    key: &[u8],
    upload: Upload<LeaderClient>,
    options: PutOptions,
    checkpoint: Checkpoint,
) -> Result<Version, Failure> {
    let (write, write_options) = (upload.write(), options.write_options());
    let error = match LeaderClient::commit_once(upload, &write_options).await {
        Ok(CommitOutcome::Stored { version, .. }) => return Ok(Version::from_wire(version)),
        Ok(CommitOutcome::ConditionFailed { .. }) => {
            let text = "the put's condition was not met";
            let error = Error::new(ErrorKind::PreconditionFailed, text);
            return Err(Failure::Final(error));
        }
        Err(EngineError::NoWrite) => return Err(Failure::Aborted(Error::WRITE_ABORTED)),
        Err(error) => Error::from_commit(error),
    };
    if error.kind() != ErrorKind::OutcomeUnknown {
        return Err(Failure::Final(error));
    }
    match Box::pin(proxy.resolve_commit(key, write, &write_options, checkpoint)).await {
        Resolution::Stored(version) => Ok(Version::from_wire(version)),
        Resolution::NotStored => Err(Failure::Aborted(Error::WRITE_ABORTED)),
        Resolution::Unknown => Err(Failure::Final(error)),
    }
}
