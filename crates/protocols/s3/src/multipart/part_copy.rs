//! Makes a part of a range of another object.

use std::ops::Range;

use futures_util::FutureExt;
use infinicache_http::{Object, Response};
use infinicache_origin::CopySource;
use infinicache_wire::compose::Composition;

use super::{
    overflow::Overflow,
    parts::{self, delete_if_ended, required_part_number},
    upload::{self, Upload},
};
use crate::{
    call::Call,
    error::{Result, S3Error},
    etag,
    metadata::Metadata,
    operations::copy_source::{self, Source},
    payload::digest::{Digests, MAX_UPLOAD_BYTES},
    response,
    writes::{
        compose::{Composed, Outcome},
        destination::Destination,
        origin_copy,
        origin_key::OriginKey,
        through::Through,
        write::Stored,
    },
};

/// Answers UploadPartCopy.
pub(crate) async fn copy(call: Call) -> Result<Response> {
    let (number, destination) = (required_part_number(&call)?, Destination::of_upload(&call)?);
    let source = Source::of(&call).await?;
    let upload = match destination {
        Destination::Bucket(origin) => match origin.name_of(source.origin.as_ref()) {
            Some(key) => return response::eventually(Through::new(&call, origin).copy(key)).await,
            None => Keeper::Origin(Box::new(Through::new(&call, origin))),
        },
        _ => Keeper::Cache(Upload::find(&call).await?),
    };
    let object = source.find(&call).await?;
    let range = copy_source::source_range(&call, object.located().size)?;
    if range.end - range.start > MAX_UPLOAD_BYTES {
        return Err(S3Error::ENTITY_TOO_LARGE);
    }
    let copying = async move {
        let stored = match upload {
            Keeper::Cache(upload) => {
                to_own_upload(&call, &upload, number, &source, object, range)
                    .boxed()
                    .await?
            }
            Keeper::Origin(origin) => {
                let _permit = call.services.copy_permit(true).await?;
                let algorithm = origin.upload_algorithm().await;
                let content = copy_source::read(object, range, algorithm, 0).await?;
                Stored::in_s3(origin.put_as(content, &Metadata::default()).await?)
            }
        };
        Ok(stored.into_outcome("CopyPartResult"))
    };
    response::eventually(copying.boxed()).await
}

/// Where the parts of an upload are kept.
enum Keeper {
    Cache(Upload),
    Origin(Box<Through>),
}

/// Adds `range` of `object` to an upload whose record the cache keeps.
async fn to_own_upload(
    call: &Call,
    upload: &Upload,
    number: u16,
    source: &Source,
    object: Object,
    range: Range<u64>,
) -> Result<Stored> {
    let size = range.end - range.start;
    let is_local = source.origin.is_none();
    if is_local && let Some(stored) = share(call, upload, number, source, &object, &range).await? {
        return Ok(stored);
    }
    let mut admitted = None;
    // Only the bytes can give the checksum that the client has asked for.
    if let Some(target) = call.key_in_s3()
        && target.name_of(source.origin.as_ref()).is_some()
        && upload.algorithm().is_none()
        && size > 0
    {
        if origin_copy::is_in_pool(call, source, &object, &range).await? {
            admitted =
                Some(Destination::of_part(call, upload, size).await?).filter(Destination::is_pool);
        }
        if admitted.is_none()
            && let Some(stored) = at_origin(call, upload, number, source, &target)
                .boxed()
                .await?
        {
            return Ok(stored);
        }
    }
    let destination = match admitted {
        Some(destination) => destination,
        None => Destination::of_part(call, upload, size).await?,
    };
    let _permit = call.services.copy_permit(!is_local).await?;
    let mut metadata = Metadata::default();
    let note = origin_copy::note(call, source, &object, &range);
    origin_copy::add_notes(&mut metadata, note.as_slice());
    let content =
        copy_source::read(object, range, upload.algorithm(), call.bucket.md5_up_to()).await?;
    parts::store(call, upload, number, destination, content, metadata)
        .boxed()
        .await
}

/// Has the origin make the part. Returns `None` if the bytes have to be streamed.
async fn at_origin(
    call: &Call,
    upload: &Upload,
    number: u16,
    source: &Source,
    target: &OriginKey,
) -> Result<Option<Stored>> {
    let _active = upload.keep_active(call, target)?;
    let overflow = &Overflow::start(call, upload, target.clone())
        .boxed()
        .await?;
    let copy = |object: Object, version: CopySource| async move {
        let range = copy_source::source_range(call, object.located().size)?;
        if range.is_empty() {
            return Err(S3Error::INVALID_RANGE);
        }
        overflow
            .copy(&call.services.hidden, upload, number, &version, range)
            .boxed()
            .await
    };
    let stored = origin_copy::of_current_version(call, source, copy).await?;
    delete_if_ended(call, upload.part_key(number.into())).await?;
    Ok(stored.flatten())
}

/// Makes a part that shares `range` with `object`. Returns `None` if the bytes have to be copied.
async fn share(
    call: &Call,
    upload: &Upload,
    number: u16,
    source: &Source,
    object: &Object,
    range: &Range<u64>,
) -> Result<Option<Stored>> {
    let size = range.end - range.start;
    if upload.algorithm().is_some() || size <= call.bucket.md5_up_to() {
        return Ok(None);
    }
    let value = source.version_of(object);
    let composed = Composed {
        digests: Digests {
            etag: etag::opaque(&format!("{}/{range:?}", value.version)),
            checksum: None,
        },
        composition: Composition::Range(value, range.clone()),
        metadata: Metadata::default(),
    };
    let key = upload.part_key(number.into());
    let Outcome::Stored(stored) = composed.store(call, &key, &upload::options()).await? else {
        return Ok(None);
    };
    delete_if_ended(call, key).await?;
    Ok(Some(stored))
}
