//! Starts and aborts an upload, and adds parts to it.

use std::ops::Range;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::StatusCode;
use infinicache_http::{ByteStream, Object, Response};
use infinicache_wire::{compose::Composition, write_back::BacklogRequest};

use super::{
    overflow::Overflow,
    upload::{self, Upload, part_number},
};
use crate::{
    buckets::WriteMode,
    call::Call,
    compose::{Composed, Outcome},
    destination::Destination,
    direct,
    error::{Result, S3Error},
    etag,
    metadata::Metadata,
    operations::{
        copy::{self, Source},
        put,
    },
    payload::{
        checksum::{self, Algorithm, COMPOSITE, FULL_OBJECT},
        digest::{Content, Digests, MAX_UPLOAD_BYTES},
    },
    response,
    through::Through,
    write::{self, Attempt, Stored},
    write_back::{self, Waiter},
    xml::Xml,
};

/// Answers CreateMultipartUpload.
pub(crate) async fn create(call: Call) -> Result<Response> {
    let destination = Destination::of(&call)?.admit(&call, 0).await?;
    if let Destination::Bucket(origin) = destination {
        return Through::new(&call, origin).send().await;
    }
    let (mut metadata, checksum) = (write::metadata(&call)?, checksum_headers(&call)?);
    for (name, value) in &checksum {
        metadata.add(name, *value);
    }
    if call.bucket.mode == WriteMode::Back && matches!(destination, Destination::Directory(_)) {
        metadata.add(upload::GOES_THROUGH, "");
    }
    let (id, hidden) = (Upload::new_id()?, &call.services.hidden);
    let key = upload::stored_key(&call.bucket, &call.target.key, &id);
    let value = hidden.upload(&key, 0, stream::empty().boxed()).await?;
    value
        .commit(metadata.to_attributes()?, &upload::options())
        .await?;

    let mut xml = Xml::new("InitiateMultipartUploadResult");
    xml.text("Bucket", &call.bucket.name)
        .text("Key", &call.target.key)
        .text("UploadId", id);
    let mut response = response::document(xml);
    for (name, value) in checksum {
        response::set(&mut response, name, value);
    }
    Ok(response)
}

/// Returns the algorithm and the type of the object's checksum, if the client asks for one.
fn checksum_headers(call: &Call) -> Result<Vec<(&'static str, &'static str)>> {
    let Some(algorithm) = call
        .header(checksum::ALGORITHM)
        .map(Algorithm::parse)
        .transpose()?
    else {
        return Ok(Vec::new());
    };
    let kind = match call
        .header(checksum::TYPE)
        .map(str::to_ascii_uppercase)
        .as_deref()
    {
        Some(FULL_OBJECT) => FULL_OBJECT,
        None if algorithm == Algorithm::Crc64Nvme => FULL_OBJECT,
        None | Some(COMPOSITE) => COMPOSITE,
        Some(_) => {
            let message = "x-amz-checksum-type must be COMPOSITE or FULL_OBJECT";
            return Err(S3Error::INVALID_REQUEST.because(message));
        }
    };
    Ok(vec![
        (checksum::ALGORITHM, algorithm.name()),
        (checksum::TYPE, kind),
    ])
}

/// Answers UploadPart.
pub(crate) async fn upload(call: Call, body: ByteStream) -> Result<Response> {
    let (number, mut payload) = (required_part_number(&call)?, put::upload(&call, body)?);
    if let Destination::Bucket(origin) = Destination::of_upload(&call)? {
        return Through::new(&call, origin).put(payload.verified(0)).await;
    }
    let upload = Upload::find(&call).await?;
    payload.expected.require(upload.algorithm())?;
    let content = put::verified(&call, payload);
    let stored = store(&call, &upload, number, content, Metadata::default()).await?;
    Ok(put::acknowledge(&stored.digests))
}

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
    let range = copy::source_range(&call, object.located().size)?;
    if range.end - range.start > MAX_UPLOAD_BYTES {
        return Err(S3Error::ENTITY_TOO_LARGE);
    }
    let copying = async move {
        let is_local = source.origin.is_none() && matches!(upload, Keeper::Cache(_));
        if let Keeper::Cache(upload) = &upload
            && is_local
            && let Some(stored) = share(&call, upload, number, &source, &object, &range).await?
        {
            return Ok(stored.into_outcome("CopyPartResult"));
        }
        let _permit = call.services.copy_permit(!is_local).await?;
        let stored = match upload {
            Keeper::Cache(upload) => {
                let content =
                    copy::read(object, range, upload.algorithm(), call.bucket.md5_up_to()).await?;
                store(&call, &upload, number, content, Metadata::default()).await?
            }
            Keeper::Origin(origin) => {
                let algorithm = origin.upload_algorithm().await;
                let content = copy::read(object, range, algorithm, 0).await?;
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

/// Answers AbortMultipartUpload.
pub(crate) async fn abort(call: Call) -> Result<Response> {
    if let Destination::Bucket(origin) = Destination::of_upload(&call)? {
        return Through::new(&call, origin).abort().await;
    }
    let upload = Upload::find(&call).await?;
    if let Some(overflow) = Overflow::find(&call, &upload).await? {
        overflow.abort().await;
    }
    upload.delete(&call.services.hidden).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Returns the part number of a request that must also name an upload. An origin would take a
/// request that lacks either for a write of the object.
fn required_part_number(call: &Call) -> Result<u16> {
    let query = &call.target.query;
    let number = part_number(query)?.filter(|_| query.has("uploadId"));
    number.ok_or(S3Error::INVALID_ARGUMENT.because("A part requires partNumber and uploadId"))
}

/// Stores a part with the attributes `metadata`, in the pool or else at the origin.
pub(super) async fn store(
    call: &Call,
    upload: &Upload,
    number: u16,
    mut content: Content,
    metadata: Metadata,
) -> Result<Stored> {
    let hidden = &call.services.hidden;
    let store = hidden.for_parts_of(&call.stored_key());
    let key = upload.part_key(number.into());
    let mut destination = Destination::of_part(call, upload, content.length.unwrap_or(0)).await?;
    let stored = loop {
        if let Destination::Bucket(origin) = destination {
            let _active = upload.keep_active(call, &origin)?;
            let overflow = Overflow::start(call, upload, origin).boxed().await?;
            // Only now, so that the client's next attempt finds the overflow and does not wait again.
            direct::require_body(call)?;
            break overflow
                .store(hidden, upload, number, content)
                .boxed()
                .await?;
        }
        content = match write::send(call, &store, &key, content).await? {
            Attempt::Sent(sent) => {
                break sent.commit(call, metadata, Ok, &upload::options()).await?;
            }
            Attempt::NoRoom(unread) => unread,
        };
        destination = match destination {
            Destination::Backlog(reservation) => Destination::origin(reservation.key),
            // A directory takes no parts, so only the flush can make room.
            Destination::Directory(origin) if write_back::has_backlog(call).await? => {
                let _active = upload.keep_active(call, &origin)?;
                let bucket = call.bucket.stored_key("");
                Waiter::of(call)
                    .wait(&bucket, BacklogRequest::Flush(None))
                    .await?;
                Destination::Directory(origin)
            }
            _ => return Err(S3Error::INSUFFICIENT_STORAGE),
        };
    };
    delete_if_ended(call, key).await?;
    stored.ok_or(S3Error::INTERNAL)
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
        size,
        metadata: Metadata::default(),
    };
    let key = upload.part_key(number.into());
    let Outcome::Stored(stored) = composed.store(call, &key, &upload::options()).await? else {
        return Ok(None);
    };
    delete_if_ended(call, key).await?;
    Ok(Some(stored))
}

/// Deletes the part `key` and fails, if the request's upload no longer exists.
async fn delete_if_ended(call: &Call, key: Bytes) -> Result<()> {
    // The upload may have ended while the part was sent. If that cannot be checked, the part expires.
    if Upload::find(call)
        .await
        .is_err_and(|it| it == S3Error::NO_SUCH_UPLOAD)
    {
        call.services.hidden.delete_obsolete(&[key]).await?;
        return Err(S3Error::NO_SUCH_UPLOAD);
    }
    Ok(())
}
