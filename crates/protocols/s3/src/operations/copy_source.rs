//! The source of a copy, and the bytes, headers and tags that the copy gets from it.

use std::ops::Range;

use bytes::Bytes;
use infinicache_http::{ByteRange, Conditions, Object, Precondition};
use infinicache_wire::compose::ValueVersion;

use super::{get, tags};
use crate::{
    call::Call,
    error::{Result, S3Error},
    keys::Access,
    metadata::{self, Metadata, STORAGE_CLASS, TAGGING},
    payload::{
        checksum::{self, Algorithm},
        digest::{Content, Expected},
    },
    route::COPY_SOURCE,
    target::Target,
    writes::origin_key::OriginKey,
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
        let copy_key = call.stored_key();
        // A move would then delete the only copy.
        if copy_key != stored_key
            && let Some((source, copy)) =
                origin.as_ref().zip(call.services.buckets.origin(&copy_key))
            && source.is_same_object(&copy).await
        {
            let message = "The source and the target are two names of one object at the origin";
            return Err(S3Error::INVALID_REQUEST.because(message));
        }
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
            version: object.version(),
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
        let attributes = object.attributes();
        let version = object.version();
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

/// Returns the headers that are stored with a copy of `object`.
pub(crate) fn metadata_of_copy(call: &Call, source: &Source, object: &Object) -> Result<Metadata> {
    let attributes = object.attributes();
    let is_change =
        call.header(checksum::ALGORITHM).is_some() || call.header(STORAGE_CLASS).is_some();
    let metadata = match call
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
    Ok(metadata)
}

/// Returns the tags that an S3 origin gets with a copy of `object`.
pub(crate) async fn tags_of_copy(call: &Call, source: &Source, object: &Object) -> Result<String> {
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
