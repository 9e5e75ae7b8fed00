//! Sends one entry to the origin. Its parts go early, and the request that publishes it in its turn.

use std::{
    io,
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use infinicache_host::{backoff::Backoff, clock, fail_point, random};
use infinicache_origin::{
    Origin, OriginError, Publication, UploadBody, UploadError, WriteCondition, completion_document,
};
use tokio::{
    sync::{Mutex, Semaphore},
    time,
};
use tracing::debug;

use super::store::intact;
use crate::{
    cache::{Cache, value_reader::ValueReader},
    keys::backlog_key::EntryKey,
    metadata::{
        backlog::{
            Backlog,
            queue::{Entry, Queue, State},
        },
        catalog::Object,
    },
};

/// The size of a part, unless an object would have more than [`MAX_PARTS`].
const PART_BYTES: u64 = 8 << 20;
const MAX_PARTS: u64 = 10_000;

const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// How often a request is repeated before the transfer starts again, with the current policy.
const MAX_RETRIES: u32 = 12;

/// The number of concurrent parts with which a flush starts.
const FIRST_PARTS: usize = 4;

/// A part that is sent within this time raises the limit by one.
const FAST_PART: Duration = Duration::from_secs(5);

/// The limit on one bucket's concurrent parts.
///
/// It starts low, because reading many parts ahead slows down the save that is still running. And at
/// a slow origin they would all finish late, which waiting writers take for a lack of progress.
pub(super) struct PartLimit {
    permits: Semaphore,
    /// The permits that may still be added.
    spare: Semaphore,
    /// Held until the last part of an object has started, so that objects finish one after another.
    starting: Mutex<()>,
}

impl PartLimit {
    /// Returns a limit with which the parts of all buckets use at most half of the buffers.
    pub(super) fn new(cache: &Cache) -> Self {
        let share = cache.settings().buffer_bytes / 2 / cache.metadata().backlogs.all().len();
        let max = (share / PART_BYTES as usize).clamp(1, 32);
        Self {
            permits: Semaphore::new(max.min(FIRST_PARTS)),
            spare: Semaphore::new(max.saturating_sub(FIRST_PARTS)),
            starting: Mutex::default(),
        }
    }

    fn record_part(&self, elapsed: Duration) {
        if elapsed < FAST_PART {
            self.permits.add_permits(self.spare.forget_permits(1));
        }
    }
}

/// The flush of one entry.
pub(super) struct Transfer {
    pub(super) cache: Cache,
    pub(super) backlog: Arc<Backlog>,
    pub(super) limit: Arc<PartLimit>,
    pub(super) key: EntryKey,
}

/// An object at an origin.
struct Target<'a> {
    origin: &'a Origin,
    name: &'a [u8],
}

impl Transfer {
    /// Runs until the entry is published, lost or abandoned.
    pub(super) async fn run(self) {
        let has_ended = |queue: &Queue| {
            let entry = queue.get(self.key.sequence);
            entry.is_none_or(|it| it.key != self.key || it.state != State::Unflushed)
        };
        let mut failures = 0;
        while !has_ended(&self.backlog.queue()) {
            if let Some((source, name)) = self.cache.metadata().writable_origin(&self.key.owner) {
                let origin = source.origin();
                let target = Target { origin, name };
                let mut upload = None;
                tokio::select! {
                    biased;
                    () = self.backlog.until(has_ended) => {}
                    result = self.attempt(&target, &mut upload).boxed() => match result {
                        Ok(etag) => return self.record_progress(|it| it.state = State::Published(etag)),
                        Err(error) => self.record_failure(&error),
                    },
                }
                if let Some(id) = upload {
                    origin.abort_upload(name, &id).await;
                }
            } else {
                let text = "the bucket no longer has an origin that accepts writes";
                self.update(|it| it.failure = Some(text.into()));
            }
            pause(&mut failures).await;
        }
    }

    /// Returns the ETag at the origin. `upload` gets the ID of a multipart upload.
    async fn attempt(
        &self,
        target: &Target<'_>,
        upload: &mut Option<String>,
    ) -> Result<String, UploadError> {
        let size = self.key.size;
        let attributes = self.object()?.attributes().cloned().unwrap_or_default();
        // The client's checksum may be that of other parts, and not every server takes one.
        let headers = attributes
            .iter()
            .filter(|it| !it.0.starts_with("x-amz-checksum-"));
        let headers = Vec::from_iter(headers);
        self.update(|it| it.sent_bytes = 0);

        // A single request sends its bytes only in its turn, so it is for small objects: 1 MiB.
        let is_small = size <= self.cache.metadata().policies.page_bytes() / 8;
        if self.key.is_delete {
            self.publish(target, Publication::Delete, || self.read(0..0))
                .await
        } else if is_small || target.origin.is_directory() {
            self.publish(target, Publication::Put(size, &headers), || {
                self.read(0..size)
            })
            .await
        } else {
            let id = upload.insert(target.origin.create_upload(target.name, &headers).await?);
            let document = completion_document(&self.send_parts(target, id).boxed().await?);
            let body = || Ok(stream::iter([Ok(document.clone())]).boxed());
            self.publish(
                target,
                Publication::Complete(id, document.len() as u64),
                body,
            )
            .await
        }
    }

    async fn send_parts(
        &self,
        target: &Target<'_>,
        id: &str,
    ) -> Result<Vec<(u16, String)>, UploadError> {
        let size = self.key.size;
        let part_bytes = PART_BYTES.max(size.div_ceil(MAX_PARTS));
        let count = size.div_ceil(part_bytes);
        let mut starting = Some(self.limit.starting.lock().await);
        let start = |index: u64| {
            let last = starting.take_if(|_| index + 1 == count);
            async move {
                let permit = self.limit.permits.acquire().await;
                drop(last);
                let range = index * part_bytes..size.min((index + 1) * part_bytes);
                let sending = self.send_part(target, id, index as u16 + 1, range);
                Ok(sending.inspect(move |_| drop(permit)).boxed())
            }
        };
        let sending = stream::iter(0..count)
            .then(start)
            .try_buffer_unordered(usize::MAX);
        let mut parts: Vec<_> = sending.boxed().try_collect().await?;
        parts.sort();
        Ok(parts)
    }

    async fn send_part(
        &self,
        Target { origin, name }: &Target<'_>,
        id: &str,
        number: u16,
        range: Range<u64>,
    ) -> Result<(u16, String), UploadError> {
        let length = range.end - range.start;
        let began = clock::now();
        let mut failures = 0;
        loop {
            match origin
                .upload_part(name, id, number, length, self.read(range.clone())?)
                .await
            {
                Ok(etag) => {
                    self.limit.record_part(clock::now() - began);
                    self.record_progress(|it| it.sent_bytes += length);
                    return Ok((number, etag));
                }
                Err(error) => self.back_off(error, &mut failures).await?,
            }
        }
    }

    /// Waits for the entry's turn, and makes it visible.
    ///
    /// The request is conditional on the version that it replaces. If it arrives after the next leader
    /// has moved on, it therefore fails.
    async fn publish(
        &self,
        target: &Target<'_>,
        publication: Publication<'_>,
        body: impl Fn() -> io::Result<UploadBody>,
    ) -> Result<String, UploadError> {
        self.backlog
            .until(|it| it.is_first_of_object(&self.key))
            .await;
        let mut condition = self.current_version(target).await?;
        self.update(|it| it.failure = it.failure.take().filter(|_| it.is_rejected));
        self.backlog.until(|it| it.may_publish(&self.key)).await;
        let mut failures = 0;
        loop {
            if self.key.is_delete && condition == WriteCondition::IfAbsent {
                return Ok(String::new());
            }
            let is_conditional = condition != WriteCondition::Always;
            match self
                .send(target, publication, condition.clone(), body()?)
                .await
            {
                Ok(etag) => return Ok(etag),
                // Not every server supports conditions.
                Err(UploadError::Rejected(_)) if is_conditional => {
                    condition = WriteCondition::Always;
                }
                Err(error @ UploadError::Conflict) => {
                    self.back_off(error, &mut failures).await?;
                    let current = self.current_version(target).await?;
                    let is_unreliable = current == condition && failures > 2;
                    condition = if is_unreliable {
                        WriteCondition::Always
                    } else {
                        current
                    };
                }
                Err(error) => self.back_off(error, &mut failures).await?,
            }
        }
    }

    /// Sends one request that publishes the entry. Its last bytes leave only under the lease.
    async fn send(
        &self,
        Target { origin, name }: &Target<'_>,
        publication: Publication<'_>,
        condition: WriteCondition,
        body: UploadBody,
    ) -> Result<String, UploadError> {
        let cache = self.cache.clone();
        let lease = stream::once(async move {
            cache.confirm_lease().await.map_err(io::Error::other)?;
            Ok(Bytes::new())
        });
        // A file is one request of any length, so each piece counts.
        let file = origin.is_directory().then(|| self.backlog.clone());
        let count = move |_: &Bytes| {
            file.iter()
                .for_each(|it| _ = it.progress.fetch_add(1, Relaxed));
        };
        let body = body.inspect_ok(count).chain(lease).boxed();

        let mut was_in_doubt = false;
        self.update(|it| was_in_doubt = std::mem::replace(&mut it.is_in_doubt, true));
        let result = origin.publish(name, publication, condition, body).await;
        if !matches!(result, Err(UploadError::InDoubt(_))) {
            self.update(|it| it.is_in_doubt = was_in_doubt);
        }
        result
    }

    /// Returns the condition that only the origin's current version meets.
    async fn current_version(&self, target: &Target<'_>) -> Result<WriteCondition, UploadError> {
        let mut failures = 0;
        while !fail_point("flushes_are_conditional") {
            match target.origin.stat(target.name).await {
                Ok(ref info) if let Some(etag) = info.strong_etag() => {
                    return Ok(WriteCondition::IfMatch(etag.into()));
                }
                Err(OriginError::NotFound) => return Ok(WriteCondition::IfAbsent),
                Err(error) if error.is_transient() => {
                    self.back_off(UploadError::Refused(error), &mut failures)
                        .await?;
                }
                // The credentials may allow only writes.
                _ => break,
            }
        }
        Ok(WriteCondition::Always)
    }

    fn object(&self) -> io::Result<Arc<Object>> {
        intact(&self.cache, &self.key).ok_or_else(|| io::Error::other("the object is lost"))
    }

    fn read(&self, range: Range<u64>) -> io::Result<UploadBody> {
        if range.is_empty() {
            return Ok(stream::empty().boxed());
        }
        let reader = ValueReader::new(&self.cache, &self.object()?, range);
        let next = |mut reader: ValueReader| async move {
            let pieces = reader.next().await.map_err(io::Error::other)?;
            io::Result::Ok(pieces.map(|it| (stream::iter(it).map(Ok), reader)))
        };
        Ok(stream::try_unfold(reader.map_err(io::Error::other)?, next)
            .try_flatten()
            .boxed())
    }

    /// Waits before a request is repeated, or returns `error` if the transfer has to start again.
    async fn back_off(&self, error: UploadError, failures: &mut u32) -> Result<(), UploadError> {
        if *failures >= MAX_RETRIES
            || matches!(error, UploadError::NoUpload | UploadError::Rejected(_))
        {
            return Err(error);
        }
        self.record_failure(&error);
        pause(failures).await;
        Ok(())
    }

    fn record_progress(&self, change: impl FnOnce(&mut Entry)) {
        self.backlog.progress.fetch_add(1, Relaxed);
        self.update(|entry| {
            change(entry);
            if entry.is_finished() || !entry.is_rejected {
                entry.failure = None;
            }
        });
    }

    fn record_failure(&self, error: &UploadError) {
        debug!(bucket = self.backlog.bucket, %error, "cannot flush an object");
        self.update(|entry| {
            entry.is_rejected = matches!(error, UploadError::Rejected(_));
            entry.failure = Some(error.to_string());
            // Its writer has no acknowledgement, and gets an error.
            if entry.is_rejected && entry.is_through || fail_point("flushes_are_retried") {
                entry.state = State::Abandoned;
            }
        });
    }

    fn update(&self, change: impl FnOnce(&mut Entry)) {
        self.backlog.change(|queue| {
            // Once the entry is removed, another may get its sequence number.
            if queue
                .get(self.key.sequence)
                .is_some_and(|it| it.key == self.key)
            {
                queue.update(self.key.sequence, change);
            }
        });
    }
}

async fn pause(failures: &mut u32) {
    time::sleep(RETRY.jittered(*failures, random::u32().unwrap_or(0))).await;
    *failures = failures.saturating_add(1);
}
