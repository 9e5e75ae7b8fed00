//! Copies an object. Within the cache it stays on the nodes; otherwise it is streamed.

use std::ops::Range;

use bytes::Bytes;
use futures_util::FutureExt;
use infinicache_http::{ByteRange, Conditions, Object, Precondition, Response};
use infinicache_wire::compose::{Composition, ValueVersion};

use super::{get, tags};
use crate::{
    buckets::WriteMode,
    call::Call,
    compose::{Composed, Outcome},
    destination::Destination,
    error::{Result, S3Error},
    etag,
    keys::Access,
    metadata::{self, Metadata, STORAGE_CLASS, TAGGING},
    multipart::layout,
    origin_key::OriginKey,
    payload::{
        checksum::{self, Algorithm, Checksum, FULL_OBJECT},
        digest::{Content, Digests, Expected},
    },
    response,
    route::COPY_SOURCE,
    target::Target,
    through::Through,
    write, write_back,
};

/// The object that a request copies, before it is looked up.
pub(crate) struct Source {
    target: Target,
    stored_key: Bytes,
    pub(crate) origin: Option<OriginKey>,
}

impl Source {
    /// Returns the source of a copy, if the sender may read it.
    pub(crate) async fn of(call: &Call) -> Result<Self> {
        let header = call.request.headers.get(COPY_SOURCE);
        let target = Target::of_copy_source(header.map_or(&[], |it| it.as_bytes()))?;
        let bucket = call
            .services
            .bucket(&call.identity, Access::Read, &target.bucket)
            .await?;
        let stored_key = bucket.stored_key(&target.key);
        let origin = call.services.buckets.origin(&stored_key);
        Ok(Self {
            target,
            stored_key,
            origin,
        })
    }

    /// Returns the name of `object`, which is a result of [`Self::find`].
    pub(crate) fn version_of(&self, object: &Object) -> ValueVersion {
        ValueVersion {
            key: self.stored_key.clone(),
            version: object.located().version,
        }
    }

    /// Returns the object, if it meets the request's conditions.
    pub(crate) async fn find(&self, call: &Call) -> Result<Object> {
        let (services, Target { bucket, key, .. }) = (&call.services, &self.target);
        let bucket = services
            .bucket(&call.identity, Access::Read, bucket)
            .await?;
        let conditions = Conditions::of(&call.request.headers, "x-amz-copy-source-");
        let object = get::find(services, &bucket, key, 0..0, &conditions).await?;
        let (attributes, version) = (
            object.located().attributes.as_ref(),
            object.located().version,
        );
        let etag = metadata::compared_etag(attributes, version, &conditions);
        match conditions.evaluate(&etag, metadata::modified(attributes, version)) {
            Precondition::Met => Ok(object),
            _ => Err(S3Error::PRECONDITION_FAILED),
        }
    }
}

/// Returns the bytes that UploadPartCopy takes from an object of `size` bytes.
pub(crate) fn source_range(call: &Call, size: u64) -> Result<Range<u64>> {
    match call.header("x-amz-copy-source-range").map(ByteRange::parse) {
        None => Ok(0..size),
        Some(Some(ByteRange::Span(first, last))) if last < size => Ok(first..last + 1),
        Some(Some(ByteRange::Span(_, last))) if last != u64::MAX => Err(S3Error::INVALID_RANGE),
        Some(_) => {
            let message = "x-amz-copy-source-range must be bytes=FIRST-LAST";
            Err(S3Error::INVALID_ARGUMENT.because(message))
        }
    }
}

/// Starts reading `range` of `object`, and computing its digests.
pub(crate) async fn read(
    object: Object,
    range: Range<u64>,
    algorithm: Option<Algorithm>,
    md5_up_to: u64,
) -> Result<Content> {
    let (length, mut expected) = (range.end - range.start, Expected::default());
    expected.require(algorithm)?;
    Ok(Content::new(
        object.read(range).await?,
        Some(length),
        expected,
        md5_up_to,
    ))
}

/// Answers CopyObject.
pub(crate) async fn object(call: Call) -> Result<Response> {
    let mut destination = Destination::of(&call)?;
    let source = Source::of(&call).await?;
    if call.bucket.mode == WriteMode::Back {
        let object = source.find(&call).await?;
        // Only the origin can copy tags.
        if write_back::attribute(&object, "x-amz-tagging-count").is_none() {
            destination = destination.admit(&call, object.located().size).await?;
        }
    }
    if let Destination::Bucket(origin) = &destination
        && let Some(key) = origin.name_of(source.origin.as_ref())
    {
        return response::eventually(Through::new(&call, origin.clone()).copy(key)).await;
    }
    let object = source.find(&call).await?;
    let attributes = object.located().attributes.as_ref();
    let algorithm = call
        .header(checksum::ALGORITHM)
        .map(Algorithm::parse)
        .transpose()?;
    let is_change = algorithm.is_some() || call.header(STORAGE_CLASS).is_some();
    let mut metadata = match call
        .header("x-amz-metadata-directive")
        .map(str::to_ascii_uppercase)
        .as_deref()
    {
        Some("REPLACE") => Metadata::of(&call.request.headers)?,
        None | Some("COPY") if source.stored_key == call.stored_key() && !is_change => {
            let message = "Copying an object to itself requires x-amz-metadata-directive: REPLACE";
            return Err(S3Error::INVALID_REQUEST.because(message));
        }
        None | Some("COPY") => Metadata::stored(attributes),
        Some(_) => {
            let message = "x-amz-metadata-directive must be COPY or REPLACE";
            return Err(S3Error::INVALID_ARGUMENT.because(message));
        }
    };
    let stored = Checksum::stored(attributes);
    let etag = metadata::etag(attributes, object.located().version);
    let is_local =
        (source.origin.is_none() || write_back::is_written_back(&object)) && destination.is_pool();
    // An origin's ETag may only look like an MD5, so that is computed again.
    let needs_md5 = match etag::to_md5(&etag) {
        Some(_) => !is_local,
        None => call.bucket.has_md5_etags,
    };
    let etag = (!needs_md5).then_some(etag);
    let mut md5_up_to = 0;
    let mut computed = algorithm;
    if matches!(destination, Destination::Bucket(_)) {
        let tags = tags_of_copy(&call, &source, &object).await?;
        if !tags.is_empty() {
            metadata.add(TAGGING, tags);
        }
    } else {
        write::refuse_tags(&call)?;
        md5_up_to = if needs_md5 { u64::MAX } else { 0 };
        // Not every S3 server takes a checksum, so it gets one only on request.
        computed = algorithm.or(stored.as_ref().map(|it| it.algorithm));
        // The ETag tells clients how many parts there are.
        let sizes = attributes.and_then(|it| it.get(layout::ATTRIBUTE));
        if let Some(sizes) = sizes.filter(|_| !needs_md5) {
            metadata.add(layout::ATTRIBUTE, sizes);
        }
    }
    let has_checksum = algorithm.is_none_or(|algorithm| {
        let is_same = |it: &Checksum| it.algorithm == algorithm && it.kind() == FULL_OBJECT;
        stored.as_ref().is_some_and(is_same)
    });
    let copying = async move {
        let size = object.located().size;
        if let Some(etag) = etag.clone().filter(|_| is_local && has_checksum) {
            let composed = Composed {
                composition: Composition::Copy(source.version_of(&object)),
                size,
                metadata: metadata.clone(),
                digests: Digests {
                    etag,
                    checksum: stored,
                },
            };
            if let Outcome::Stored(stored) = composed.store_object(&call).await? {
                return Ok(stored.into_outcome("CopyObjectResult"));
            }
        }
        let _permit = call.services.copy_permit(!is_local).await?;
        let finish = |digests: Digests| {
            let etag = etag.unwrap_or(digests.etag);
            Ok(Digests { etag, ..digests })
        };
        let content = read(object, 0..size, computed, md5_up_to).await?;
        let stored = write::object(&call, destination, content, metadata, finish).await?;
        Ok(stored.into_outcome("CopyObjectResult"))
    };
    response::eventually(copying.boxed()).await
}

/// Returns the tags that an S3 origin gets with a copy of `object`.
async fn tags_of_copy(call: &Call, source: &Source, object: &Object) -> Result<String> {
    let directive = call.header("x-amz-tagging-directive");
    match directive.map(str::to_ascii_uppercase).as_deref() {
        Some("REPLACE") => Ok(call.header(TAGGING).unwrap_or_default().to_owned()),
        None | Some("COPY") => match source.origin.clone() {
            Some(key) if key.origin.supports_forwarding() => {
                tags::of_source(call, key, object).await
            }
            _ => Ok(String::new()),
        },
        Some(_) => {
            let message = "x-amz-tagging-directive must be COPY or REPLACE";
            Err(S3Error::INVALID_ARGUMENT.because(message))
        }
    }
}
