//! Passes a put to the leader's client, and converts its result.

use bytes::Bytes;
use infinicache_engine::DynSource;
use infinicache_host::boxed;
use infinicache_remote::{LeaderClient, PutError};
use infinicache_wire::Attributes;

use crate::{
    error::{Error, ErrorKind},
    metadata::Version,
    options::PutOptions,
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

/// Stores the value of `source`. It cannot be sent again.
#[boxed]
pub(crate) async fn store_source(
    proxy: &LeaderClient,
    key: &[u8],
    source: &mut dyn DynSource,
    options: PutOptions,
) -> Result<Version, Error> {
    let write_options = options.write_options();
    let uploading = proxy.upload(key, options.size, write_options.is_blind(), source);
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
