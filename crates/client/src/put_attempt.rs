//! The steps of a put, and what to do when one of them fails.

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, DynSource, Error as EngineError, Upload};
use infinicache_host::boxed;
use infinicache_remote::{Checkpoint, LeaderClient, Resolution};

use crate::{
    error::{Error, ErrorKind},
    metadata::Version,
    options::PutOptions,
};

/// The maximum number of times that a value is sent.
const MAX_ATTEMPTS: u32 = 4;

/// A failed attempt to store a value.
pub(crate) enum Failure {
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

    pub(crate) fn into_error(self) -> Error {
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
        let pool = proxy.for_value_in_memory(value.len() as u64);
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

/// Makes one attempt to store a value.
#[boxed]
pub(crate) async fn store(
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
