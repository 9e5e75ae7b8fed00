//! An authorized request, and the parts of the gateway that its operation uses.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::TryStreamExt;
use http::request::Parts;
use infinicache_engine::Pool;
use infinicache_host::clock;
use infinicache_http::{ByteStream, Object, Store};
use infinicache_wire::{
    attributes::ETAG,
    listing::{ListEntry, ListPage, ListRequest},
    s3_batch,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{
    auth::identity::Identity,
    buckets::{Bucket, Buckets},
    error::{Result, S3Error},
    keys::Access,
    md5s::Subject,
    metadata,
    payload::{
        Payload,
        checksum::{self, Algorithm},
    },
    target::Target,
    writes::origin_key::OriginKey,
};

/// The maximum size of an XML document in a request.
const MAX_DOCUMENT_BYTES: u32 = 4 << 20;

/// The size up to which a document does not count toward [`Services::documents`].
const SMALL_DOCUMENT_BYTES: u32 = 64 << 10;

/// The part of the buffer budget that allows one copy.
const BUDGET_PER_COPY: usize = 32 << 20;

/// The part of the buffer budget that allows one batch. Together they need up to half as much again.
const BUDGET_PER_BATCH: usize = 2 * s3_batch::MAX_BYTES as usize;

/// How long a batch waits for a slot. Slow clients or origins may have them all.
const BATCH_QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// What all requests share.
#[derive(Debug)]
pub(crate) struct Services {
    pub(crate) objects: Store,
    /// The hidden database, which has multipart uploads and created buckets.
    pub(crate) hidden: Store,
    pub(crate) buckets: Buckets,
    /// The minimum size of each part of an upload except the last.
    pub(crate) min_part_bytes: u64,
    /// The memory for documents, in bytes.
    documents: Arc<Semaphore>,
    /// Limits concurrent copies. Each needs buffers to read and to write, so with too many of them
    /// the readers would hold all memory while the writers wait for it. Copies from or to an
    /// origin use the second limit, so that a slow one does not delay the others.
    copies: [Arc<Semaphore>; 2],
    /// Limits the requests that make the leader visit every object. They take turns there, and must
    /// not occupy all connections meanwhile.
    surveys: Arc<Semaphore>,
    /// Limits concurrent batches, each of which has its objects in memory.
    batches: Arc<Semaphore>,
}

impl Services {
    pub(crate) fn new(
        objects: Store,
        hidden: Store,
        buckets: Buckets,
        min_part_bytes: u64,
    ) -> Self {
        let budget = objects.leader().budget().capacity();
        Self {
            objects,
            hidden,
            buckets,
            min_part_bytes,
            documents: Semaphore::new(8 * MAX_DOCUMENT_BYTES as usize).into(),
            copies: [(); 2].map(|()| Semaphore::new((budget / BUDGET_PER_COPY).max(1)).into()),
            surveys: Semaphore::new(2).into(),
            batches: Semaphore::new((budget / BUDGET_PER_BATCH).max(1)).into(),
        }
    }

    /// Checks that `identity` has `access` to the bucket `name`, whether or not that exists.
    pub(crate) fn authorize(&self, identity: &Identity, access: Access, name: &str) -> Result<()> {
        let message = match identity {
            _ if identity.may(access, name, self.buckets.is_public(name)) => return Ok(()),
            Identity::Anonymous => {
                "Access denied: the request is not signed. Set the client's AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY to a key from the cache's --s3-keys-file"
            }
            _ if access == Access::Read => "Access denied: the key may not read this bucket",
            _ => "Access denied: the key may not write to this bucket",
        };
        Err(S3Error::ACCESS_DENIED.because(message))
    }

    /// Returns the bucket `name`, if `identity` has `access` to it.
    pub(crate) async fn bucket(
        &self,
        identity: &Identity,
        access: Access,
        name: &str,
    ) -> Result<Arc<Bucket>> {
        self.authorize(identity, access, name)?;
        let missing = || S3Error::NO_SUCH_BUCKET.with_detail("BucketName", name);
        self.buckets.find(name).await?.ok_or_else(missing)
    }

    /// Returns an object of `bucket`, of which the caller expects to read `expected`.
    pub(crate) async fn find(
        &self,
        bucket: &Bucket,
        key: &str,
        expected: Range<u64>,
    ) -> Result<Option<Object>> {
        let (permit, key) = (bucket.permit().await?, bucket.stored_key(key));
        let Some(object) = self.objects.find(&key, expected).await? else {
            return Ok(None);
        };
        drop(permit);
        self.with_correct_etag(bucket, &key, object).await.map(Some)
    }

    /// Returns `object` with the ETag that clients see among its attributes.
    pub(crate) async fn with_correct_etag(
        &self,
        bucket: &Bucket,
        key: &Bytes,
        object: Object,
    ) -> Result<Object> {
        let attributes = object.attributes();
        let version = object.version();
        let subject = Subject::new(key, self.buckets.origin(key), attributes, version);
        let etag = match bucket.md5s.known_correction(&subject) {
            Some(etag) => etag,
            None => {
                let subjects = [subject];
                let correcting = bucket.md5s.corrections(&self.objects, &subjects);
                Box::pin(correcting).await?.pop().flatten()
            }
        };
        let replace = |it: String| metadata::with_etag(attributes, version, &it);
        Ok(match etag.map(replace) {
            Some(attributes) => object.with_attributes(attributes),
            None => object,
        })
    }

    /// Returns a page of the stored keys of `bucket`.
    pub(crate) async fn list(&self, bucket: &Bucket, request: &ListRequest) -> Result<ListPage> {
        let permit = bucket.permit().await?;
        let mut page = self.objects.connect().await?.list_keys(request).await?;
        drop(permit);
        let subject = |it: &ListEntry| {
            Subject::new(
                &it.key,
                self.buckets.origin(&it.key),
                it.attributes.as_ref(),
                it.version,
            )
        };
        let subjects = Vec::from_iter(page.entries.iter().map(subject));
        let etags = bucket.md5s.corrections(&self.objects, &subjects).await?;
        for (entry, etag) in page.entries.iter_mut().zip(etags) {
            let attributes = entry.attributes.as_ref();
            if let Some(etag) = etag {
                entry.attributes = Some(metadata::with_etag(attributes, entry.version, &etag));
            } else if attributes.is_some_and(|all| all.get(ETAG).is_none())
                && let Some(etag) = metadata::etag_of_untagged(attributes, entry.size)
            {
                entry.attributes = Some(metadata::with_first(&[(ETAG, &etag)], attributes));
            }
        }
        Ok(page)
    }

    /// Waits for a permit to copy an object.
    pub(crate) async fn copy_permit(&self, involves_origin: bool) -> Result<OwnedSemaphorePermit> {
        acquire(
            &self.copies[usize::from(involves_origin)],
            1,
            Duration::from_secs(600),
        )
        .await
    }

    /// Waits for a permit to list or evict what is cached.
    pub(crate) async fn survey_permit(&self) -> Result<OwnedSemaphorePermit> {
        acquire(&self.surveys, 1, Duration::from_secs(20)).await
    }

    /// Waits for a slot for a batch. The error makes its client send ordinary requests, which need none.
    pub(crate) async fn batch_slot(&self) -> Result<OwnedSemaphorePermit> {
        let slot = acquire(&self.batches, 1, BATCH_QUEUE_TIMEOUT).await;
        slot.map_err(|_| S3Error::NOT_IMPLEMENTED.because("Too many batches are in progress"))
    }

    /// Reads a document. Keep the permit as long as the document, or anything parsed from it.
    pub(crate) async fn document(&self, payload: Payload) -> Result<(Bytes, OwnedSemaphorePermit)> {
        let limit = payload.length.unwrap_or(MAX_DOCUMENT_BYTES.into());
        let Ok(limit @ ..=MAX_DOCUMENT_BYTES) = u32::try_from(limit) else {
            return Err(S3Error::MESSAGE_TOO_LONG);
        };
        let permits = if limit > SMALL_DOCUMENT_BYTES {
            limit
        } else {
            0
        };
        let memory = acquire(&self.documents, permits, Duration::from_secs(30)).await?;
        let (mut stream, mut bytes) = (payload.verified(0).stream, Vec::new());
        while let Some(piece) = stream.try_next().await? {
            if bytes.len() + piece.len() > limit as usize {
                return Err(S3Error::MESSAGE_TOO_LONG);
            }
            bytes.extend_from_slice(&piece);
        }
        Ok((bytes.into(), memory))
    }
}

/// A request about a bucket that exists, from a sender who may make it.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) services: Arc<Services>,
    pub(crate) identity: Identity,
    pub(crate) bucket: Arc<Bucket>,
    pub(crate) target: Target,
    pub(crate) request: Parts,
}

impl Call {
    /// Returns a header. One that is not ASCII is empty.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let value = self.request.headers.get(name);
        value.map(|it| it.to_str().unwrap_or_default())
    }

    /// Returns whether the request asks for its object's checksum.
    pub(crate) fn wants_checksum(&self) -> bool {
        let mode = self.header(checksum::MODE);
        mode.is_some_and(|it| it.eq_ignore_ascii_case("enabled"))
    }

    /// Returns the checksum algorithm that a copy or a new upload asks for.
    pub(crate) fn checksum_algorithm(&self) -> Result<Option<Algorithm>> {
        let name = self.header(checksum::ALGORITHM);
        name.map(Algorithm::parse).transpose()
    }

    /// Returns whether the sender is the Java SDK, which takes the ETag of an upload for its MD5.
    pub(crate) fn is_from_java(&self) -> bool {
        let agent = self.header("user-agent");
        agent.is_some_and(|it| it.contains("aws-sdk-java/"))
    }

    /// Returns the cache's key for the request's object.
    pub(crate) fn stored_key(&self) -> Bytes {
        self.bucket.stored_key(&self.target.key)
    }

    /// Returns the request's key at its origin, if that is an S3 origin which takes clients' requests.
    pub(crate) fn key_in_s3(&self) -> Option<OriginKey> {
        let key = self.services.buckets.origin(&self.stored_key());
        key.filter(|it| it.origin.supports_forwarding())
    }

    /// Returns the request's object, if it exists.
    pub(crate) async fn find(&self, expected: Range<u64>) -> Result<Option<Object>> {
        self.services
            .find(&self.bucket, &self.target.key, expected)
            .await
    }

    pub(crate) fn payload(&self, body: ByteStream) -> Result<Payload> {
        let mut payload = Payload::new(&self.request.headers, &self.identity, body)?;
        payload.expected.known_md5 = self.request.extensions.get().copied();
        Ok(payload)
    }
}

async fn acquire(
    semaphore: &Arc<Semaphore>,
    permits: u32,
    timeout: Duration,
) -> Result<OwnedSemaphorePermit> {
    let permit = clock::within(timeout, semaphore.clone().acquire_many_owned(permits)).await;
    permit.and_then(Result::ok).ok_or(S3Error::SLOW_DOWN)
}
