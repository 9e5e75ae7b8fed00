//! Keeps the parts for which the pool has no room in a directory origin, until the completion.
//!
//! As with an [overflow](super::overflow), an empty value in the pool stands for each of them.

use std::io;

use futures_util::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture};
use infinicache_host::random;
use infinicache_http::{ByteStream, Store};
use infinicache_origin::{OriginError, PartFile};
use infinicache_wire::{listing::ListEntry, write_back::UploadId};

use super::{
    overflow::Overflow,
    upload::{AT_ORIGIN, Upload, open_part},
};
use crate::{
    call::Call,
    error::{Result, S3Error},
    payload::digest::Content,
    writes::{origin_key::OriginKey, write::Stored},
};

/// Writes a new part to the directory of `key`.
pub(super) async fn store(
    call: &Call,
    upload: &Upload,
    key: &OriginKey,
    number: u16,
    content: Content,
) -> Result<Option<Stored>> {
    let _active = upload.keep_active(call, key)?;
    let length = content.length.ok_or(S3Error::MISSING_LENGTH)?;
    let file = PartFile {
        upload: upload.wire_id.0,
        attempt: random::u64().map_err(|_| S3Error::INTERNAL)?,
    };
    key.origin
        .put_part_file(file, length, content.stream)
        .await?;
    let digests = content.digests.get()?;
    let name = file.attempt.to_string();
    Overflow::record(&call.services.hidden, upload, number, length, name, digests).await
}

/// Starts reading a part from the directory of `key` if it is there, and otherwise from the pool.
pub(super) fn open(
    pool: Store,
    key: Option<OriginKey>,
    UploadId(upload): UploadId,
    part: ListEntry,
) -> BoxFuture<'static, io::Result<ByteStream>> {
    let attributes = part.attributes.as_ref();
    let attempt = attributes.and_then(|attributes| attributes.get(AT_ORIGIN)?.parse().ok());
    let Some((key, attempt)) = key.zip(attempt) else {
        return open_part(pool, part).boxed();
    };
    let opening = async move {
        let reading = key
            .origin
            .read_part_file(PartFile { upload, attempt }, part.size);
        Ok(reading.await.map_err(explain)?.map_err(explain).boxed())
    };
    opening.boxed()
}

fn explain(error: OriginError) -> io::Error {
    match error {
        OriginError::NotFound | OriginError::Changed => S3Error::INVALID_PART.into(),
        error => S3Error::from(error).into(),
    }
}

/// Deletes the files of `upload`, if the request's origin is a directory.
pub(super) async fn delete(call: &Call, upload: &Upload) {
    if let Some(key) = call.services.buckets.origin(&call.stored_key()) {
        key.origin.delete_part_files(upload.wire_id.0).await;
    }
}
