//! Stores an object in the cache or at its bucket's origin, if the request's conditions hold.

use bytes::Bytes;
use http::{HeaderMap, header};
use infinicache_engine::{Condition, Error, WriteOptions};
use infinicache_host::{clock, fail_point};
use infinicache_http::{Conditions, Store, etag_matches};
use infinicache_origin::ForwardRequest;
use infinicache_wire::{
    Version,
    write_back::{BacklogRequest, UNFLUSHED},
};

use crate::{
    call::Call,
    error::{Result, S3Error},
    metadata::{self, Metadata, TAGGING},
    multipart::upload::Upload,
    origin_key::OriginKey,
    payload::{
        checksum::Checksum,
        digest::{Content, Digests},
    },
    response::Outcome,
    route::ENCRYPTION,
    through::Through,
    write_back,
    xml::Xml,
};

/// Where the writes to a key go.
pub(crate) enum Destination {
    /// The pool, from which a write-back bucket flushes them.
    Cache,
    /// An S3 origin, which gets the client's requests.
    Bucket(OriginKey),
    /// A directory, which gets complete files.
    Directory(OriginKey),
}

impl Destination {
    /// Returns the destination of the request's object. In a write-back bucket, that is the origin
    /// until the write has been [admitted](Self::admit).
    pub(crate) fn of(call: &Call) -> Result<Self> {
        Self::of_key(call, &call.target.key)
    }

    /// Returns where the parts of the request's upload are kept.
    pub(crate) fn of_upload(call: &Call) -> Result<Self> {
        let destination = Self::of(call)?;
        let is_own = call.bucket.writes_back
            && call
                .target
                .query
                .get("uploadId")
                .is_some_and(Upload::is_own_id);
        Ok(if is_own { Self::Cache } else { destination })
    }

    /// Returns the cache instead of an origin if `size` bytes can be written back, once there is room.
    pub(crate) async fn admit(self, call: &Call, size: u64) -> Result<Self> {
        if let Self::Bucket(key) | Self::Directory(key) = &self
            && call.bucket.writes_back
            && write_back::through_reason(call, key)?.is_none()
            && write_back::wait(
                &call.services.objects,
                &key.stored_key,
                BacklogRequest::Admit(size),
            )
            .await?
        {
            return Ok(Self::Cache);
        }
        Ok(self)
    }

    pub(crate) fn of_key(call: &Call, key: &str) -> Result<Self> {
        let destination = match (
            call.services.buckets.origin(&call.bucket.stored_key(key)),
            call.bucket.writes_through,
        ) {
            (None, false) => Ok(Self::Cache),
            (Some(key), true) if key.origin.supports_forwarding() => Ok(Self::Bucket(key)),
            (Some(key), true) => Ok(Self::Directory(key)),
            (None, true) => {
                Err(S3Error::ACCESS_DENIED.because("The key has no origin to write to"))
            }
            (Some(key), false) if !key.origin.supports_writes() => Err(S3Error::ACCESS_DENIED
                .because(
                    "The bucket is a read-only view of an origin that does not support writes",
                )),
            (Some(_), false) => Err(S3Error::ACCESS_DENIED.because(
                "The bucket is a read-only view of an origin: add write=through to its --bucket",
            )),
        }?;
        check_headers(call, &destination)?;
        Ok(destination)
    }
}

/// Refuses the headers that ask for what `destination` would not do.
fn check_headers(call: &Call, destination: &Destination) -> Result<()> {
    let mut names = call.request.headers.keys();
    let message = match (destination, call.header("x-amz-acl")) {
        (Destination::Bucket(_), None | Some("" | "private" | ForwardRequest::OWNER_ACL)) => {
            return Ok(());
        }
        // The client would publish the object with the cache's rights.
        (Destination::Bucket(_), Some(_)) => {
            "For an S3 origin, x-amz-acl must be private or bucket-owner-full-control"
        }
        _ if names.any(|it| it.as_str().starts_with(ENCRYPTION)) => {
            "Server-side encryption requires a bucket with an S3 origin"
        }
        _ => return Ok(()),
    };
    Err(S3Error::NOT_IMPLEMENTED.because(message))
}

/// An object or part that has been stored.
pub(crate) struct Stored {
    pub(crate) digests: Digests,
    /// In Unix seconds.
    modified: u64,
    /// Its version, if it is in the cache.
    pub(crate) version: Version,
    /// What an S3 origin has said about it, such as its encryption.
    headers: HeaderMap,
}

impl Stored {
    /// Returns the result of a copy.
    pub(crate) fn into_outcome(self, root: &'static str) -> Outcome {
        let mut xml = Xml::new(root);
        xml.time("LastModified", self.modified)
            .text("ETag", &self.digests.etag);
        if let Some(checksum) = &self.digests.checksum {
            xml.text(&checksum.algorithm.element(), &checksum.value);
        }
        let mut outcome = Outcome::new(xml.finish());
        *outcome.headers_mut() = self.headers;
        outcome
    }

    pub(crate) fn in_cache(digests: Digests, version: Version) -> Self {
        Self {
            digests,
            modified: metadata::modified(None, version),
            version,
            headers: HeaderMap::new(),
        }
    }

    /// Returns the result of a write to an S3 origin, which has replied with `headers`.
    pub(crate) fn in_s3(mut headers: HeaderMap) -> Self {
        let etag = headers.remove(header::ETAG);
        let etag = etag.as_ref().and_then(|it| it.to_str().ok());
        Self::at_origin(etag.unwrap_or_default().into(), headers)
    }

    fn at_origin(etag: String, headers: HeaderMap) -> Self {
        let checksum = Checksum::of(&headers).unwrap_or_default();
        Self {
            digests: Digests { etag, checksum },
            modified: clock::unix_seconds(),
            version: Version::default(),
            headers,
        }
    }
}

/// Returns the headers of the request that are stored with its object.
pub(crate) fn metadata(call: &Call) -> Result<Metadata> {
    refuse_tags(call)?;
    Metadata::of(&call.request.headers)
}

pub(crate) fn refuse_tags(call: &Call) -> Result<()> {
    match call.header(TAGGING) {
        None | Some("") => Ok(()),
        Some(_) => Err(S3Error::NO_TAGS),
    }
}

/// Stores the request's object. `finish` can replace the digests of its bytes.
pub(crate) async fn object(
    call: &Call,
    destination: Destination,
    content: Content,
    mut metadata: Metadata,
    finish: impl FnOnce(Digests) -> Result<Digests>,
) -> Result<Stored> {
    match destination {
        Destination::Cache => {
            let store = &call.services.objects;
            let options = options(call).await?;
            let key = call.stored_key();
            if call.bucket.writes_back {
                metadata.add(UNFLUSHED, "");
            }
            let stored = value(store, &key, content, metadata, finish, &options);
            let stored = stored.await?.ok_or_else(|| condition_failed(call))?;
            write_back::until_safe(call, &key, stored.version).await?;
            Ok(stored)
        }
        Destination::Bucket(key) => Through::new(call, key)
            .put_as(content, &metadata)
            .await
            .map(Stored::in_s3),
        Destination::Directory(key) => {
            let needs_md5 = call.bucket.has_md5_etags || call.is_from_java();
            match Through::new(call, key).put_file(content, needs_md5).await {
                Ok(etag) => Ok(Stored::at_origin(etag, HeaderMap::new())),
                Err(error) if error == S3Error::PRECONDITION_FAILED => Err(condition_failed(call)),
                Err(error) => Err(error),
            }
        }
    }
}

/// Stores a value with its digests as attributes. Returns `None` if `options` are not met.
pub(crate) async fn value(
    store: &Store,
    key: &Bytes,
    content: Content,
    mut metadata: Metadata,
    finish: impl FnOnce(Digests) -> Result<Digests>,
    options: &WriteOptions,
) -> Result<Option<Stored>> {
    // Before the body is read, which invites the client to send it.
    check_size(store, content.length.unwrap_or(0)).await?;
    let uploaded = match content.direct {
        Some(client) => store.upload_directly(key, client).await,
        None => store.upload(key, content.length, content.stream).await,
    };
    let uncommitted = match uploaded {
        Ok(uncommitted) => uncommitted,
        Err(error) => return Err(explain(store, content.length, error).await),
    };
    let digests = finish(content.digests.get()?)?;
    metadata.add_digests(&digests);
    match uncommitted.commit(metadata.to_attributes()?, options).await {
        Ok(version) => Ok(version.map(|version| Stored::in_cache(digests, version))),
        Err(error) => Err(explain(store, content.length, error).await),
    }
}

/// Refuses a value of more than the maximum size.
pub(crate) async fn check_size(store: &Store, size: u64) -> Result<()> {
    let limit = store.exceeded_limit(size).await?;
    limit.map_or(Ok(()), |limit| Err(too_large(limit)))
}

fn too_large(limit: u64) -> S3Error {
    let message = format!("An object can have at most {limit} bytes (--max-object-bytes)");
    S3Error::ENTITY_TOO_LARGE.because(message)
}

/// Converts the error of a write of `length` bytes.
pub(crate) async fn explain(store: &Store, length: Option<u64>, error: Error) -> S3Error {
    if matches!(error, Error::Refused(_) | Error::OutOfMemory(_))
        && let Ok(status) = store.leader().fetch_status().await
        && length > Some(status.max_object_bytes)
    {
        return too_large(status.max_object_bytes);
    }
    match error {
        Error::OutOfMemory(_) => S3Error::INSUFFICIENT_STORAGE,
        Error::Miss | Error::Lost { .. } => S3Error::UNAVAILABLE,
        error => error.into(),
    }
}

/// Evaluates the request's conditions, and returns options that make the commit fail if the result
/// has changed by then.
pub(crate) async fn options(call: &Call) -> Result<WriteOptions> {
    let options = evaluate_conditions(call).await?;
    if fail_point("conditions_hold_at_commit") {
        return Ok(WriteOptions::default());
    }
    Ok(options)
}

async fn evaluate_conditions(call: &Call) -> Result<WriteOptions> {
    let mut options = WriteOptions::default();
    let Conditions {
        if_match,
        if_none_match,
        ..
    } = Conditions::of(&call.request.headers, "");
    if if_match.or(if_none_match).is_none() {
        return Ok(options);
    }
    let Some(object) = call.find(0..0).await? else {
        options.condition = Some(Condition::Absent);
        return if_match.map_or(Ok(options), |_| Err(S3Error::NO_SUCH_KEY));
    };
    let located = object.located();
    let etag = metadata::etag(located.attributes.as_ref(), located.version);
    let matches = |list| etag_matches(list, &etag);
    if !if_match.is_none_or(matches) || if_none_match.is_some_and(matches) {
        return Err(condition_failed(call));
    }
    match (if_match, if_none_match) {
        (Some("*"), None) => options.condition = Some(Condition::Present),
        _ => options.replaces = Some(located.version),
    }
    Ok(options)
}

pub(crate) fn condition_failed(call: &Call) -> S3Error {
    S3Error::condition(
        call.header("if-match")
            .map_or("If-None-Match", |_| "If-Match"),
    )
}
