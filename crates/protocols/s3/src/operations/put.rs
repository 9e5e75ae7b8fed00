//! Stores the body of a request as an object.

use http::{StatusCode, header};
use infinicache_http::{ByteStream, Response};

use crate::{
    call::Call,
    direct,
    error::{Result, S3Error},
    metadata::Metadata,
    multipart::{segmented, single_part},
    payload::{
        Payload,
        digest::{Content, Digests, MAX_UPLOAD_BYTES},
    },
    response,
    writes::{destination::Destination, through::Through, write},
};

/// Answers PutObject.
pub(crate) async fn object(call: Call, body: ByteStream) -> Result<Response> {
    let (destination, payload) = (Destination::of(&call)?, upload(&call, body)?);
    let destination = destination
        .admit(&call, payload.length.unwrap_or(0))
        .await?;
    if let Destination::Bucket(origin) = &destination
        && !Box::pin(single_part::is_needed(&call, origin, payload.length)).await?
    {
        return Through::new(&call, origin.clone())
            .put(payload.verified(0))
            .await;
    }
    let metadata = write::metadata(&call)?;
    let content = verified(&call, payload);
    let stored = match destination {
        Destination::Backlog(reservation) if segmented::applies(&content) => {
            Box::pin(segmented::put(&call, reservation, content, metadata)).await?
        }
        Destination::Cache
            if segmented::applies(&content)
                && segmented::spreads(&call, content.length).await? =>
        {
            Box::pin(segmented::put_in_cache(&call, content, metadata)).await?
        }
        destination => write::object(&call, destination, content, metadata, Ok).await?,
    };
    Ok(acknowledge(&stored.digests))
}

/// Returns the body of PutObject or UploadPart.
pub(crate) fn upload(call: &Call, body: ByteStream) -> Result<Payload> {
    let mut framing = [header::CONTENT_LENGTH, header::TRANSFER_ENCODING].into_iter();
    if !framing.any(|it| call.request.headers.contains_key(it)) {
        return Err(S3Error::MISSING_LENGTH);
    }
    let payload = call.payload(body)?;
    if payload.length > Some(MAX_UPLOAD_BYTES) {
        return Err(S3Error::ENTITY_TOO_LARGE);
    }
    Ok(payload)
}

/// Returns the bytes of an upload, whose ETag is their MD5 if they are short, or if the bucket or
/// the client insists on it: the Java SDK does, unless it sends another checksum.
pub(crate) fn verified(call: &Call, payload: Payload) -> Content {
    if let Some(upload) = direct::take_upload(call, &payload) {
        return payload.verified(0).sent_directly(upload);
    }
    let needs_md5 = call.is_from_java() && payload.expected.checksum.is_none();
    payload.verified(if needs_md5 {
        u64::MAX
    } else {
        call.bucket.md5_up_to()
    })
}

/// Returns the response to PutObject or UploadPart.
pub(crate) fn acknowledge(digests: &Digests) -> Response {
    let (mut response, mut headers) = (response::empty(StatusCode::OK), Metadata::default());
    headers.add_digests(digests);
    for (name, value) in headers.iter() {
        response::set(&mut response, name, value);
    }
    response
}
