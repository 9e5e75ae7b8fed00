//! Passes a put to the leader's client, and converts its result.

use std::io;

use bytes::Bytes;
use infinicache_engine::{DynSource, Pieces, Pool};
use infinicache_host::boxed;
use infinicache_remote::{LeaderClient, MAX_SHORT_VALUE_BYTES, PutError};
use infinicache_wire::Attributes;

use crate::{
    error::{Error, ErrorKind},
    metadata::Version,
    options::PutOptions,
    value_source::ReadAhead,
};

/// Stores a value, and sends it again if a failover ends the write without effect.
pub(crate) async fn store_bytes(
    proxy: &LeaderClient,
    key: &[u8],
    value: Bytes,
    options: PutOptions,
) -> Result<Version, Error> {
    let options = options.write_options();
    let putting = proxy.put(
        key,
        value,
        options.is_blind(),
        Attributes::default(),
        &options,
    );
    convert(putting.await)
}

/// Stores the value of `source`. A short one is first read into memory, from where it can be sent again.
#[boxed]
pub(crate) async fn store_source(
    proxy: &LeaderClient,
    key: &[u8],
    source: &mut dyn DynSource,
    options: PutOptions,
) -> Result<Version, Error> {
    // Whole stripes, so that the start of a long value needs no copy.
    let limit = (MAX_SHORT_VALUE_BYTES + 1).next_multiple_of(proxy.full_stripe());
    let length = options.size.map_or(limit, |size| size as usize);
    let may_be_short = options.size.is_none() || length <= MAX_SHORT_VALUE_BYTES;
    // The write waits for more memory while it holds this, so several stripes must fit beside it.
    let may_read_ahead = may_be_short && proxy.budget().spare() >= limit;
    let memory = may_read_ahead.then(|| proxy.budget().reserve_spare(length));
    let mut head = Pieces::default();
    if let Some(mut memory) = memory.flatten() {
        let failed = |error: io::Error| Error::from_engine(error.into());
        let bytes = source.read_boxed(length).await.map_err(failed)?;
        let bytes = memory.split(bytes.len()).hold(bytes);
        drop(memory);
        // The upload reports a value that is shorter than declared.
        let is_whole = match options.size {
            Some(_) => bytes.len() == length,
            None => bytes.len() < limit,
        };
        if is_whole {
            return store_bytes(proxy, key, bytes, options).await;
        }
        head.extend([bytes]);
    }
    let write_options = options.write_options();
    let mut source = ReadAhead { head, tail: source };
    let uploading = proxy.upload(key, options.size, write_options.is_blind(), &mut source);
    let upload = uploading.await.map_err(Error::from_engine)?;
    let committing = proxy.commit_upload(key, upload, Attributes::default(), &write_options);
    convert(committing.await)
}

fn convert(stored: Result<Option<infinicache_wire::Version>, PutError>) -> Result<Version, Error> {
    match stored {
        Ok(Some(version)) => Ok(Version::from_wire(version)),
        Ok(None) => Err(Error::new(
            ErrorKind::PreconditionFailed,
            "the put's condition was not met",
        )),
        Err(PutError::Upload(error)) => Err(Error::from_engine(error)),
        Err(PutError::Commit(error)) => Err(Error::from_commit(error)),
    }
}
