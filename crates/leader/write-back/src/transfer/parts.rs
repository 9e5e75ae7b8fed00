//! The multipart upload of an entry. Each part is copied by the origin, or sent with its MD5.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use infinicache_engine::Pool;
use infinicache_origin::{Origin, UploadError};
use infinicache_read_through::OriginSource;
use infinicache_transfers::{Demand, Lane, PartBody, Permit};
use infinicache_wire::{control::StoredExtent, transfers::Task};

use super::{
    progress::Step,
    sources::{COPY_RETRIES, CopySources},
    state::{RETRY, Target, Transfer},
};

/// The size of a part, unless an object would have more than [`MAX_PARTS`].
pub(super) const PART_BYTES: u64 = 8 << 20;
const MAX_PARTS: u64 = 10_000;

/// An unfinished upload at an origin.
pub(super) struct Upload {
    origin: Arc<Origin>,
    name: Vec<u8>,
    id: String,
    source: OriginSource,
    /// The ETag of each part that the origin has.
    parts: parking_lot::Mutex<BTreeMap<u16, String>>,
}

impl Upload {
    pub(super) async fn start(
        target: &Target<'_>,
        headers: &[(&str, &str)],
    ) -> Result<Self, UploadError> {
        Ok(Self {
            id: target.origin.create_upload(target.name, headers).await?,
            origin: target.origin.clone(),
            source: target.source.clone(),
            name: target.name.into(),
            parts: parking_lot::Mutex::default(),
        })
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn is_for(&self, target: &Target<'_>) -> bool {
        Arc::ptr_eq(&self.origin, target.origin) && self.name == target.name
    }

    pub(super) async fn abort(self) {
        self.origin.abort_upload(&self.name, &self.id).boxed().await;
    }
}

impl Transfer {
    /// Adds the parts that `upload` lacks, and returns the numbers and ETags of all.
    pub(super) async fn send_parts(
        &self,
        upload: &Upload,
        sources: &CopySources,
    ) -> Result<Vec<(u16, String)>, UploadError> {
        let size = self.key.size;
        let part_bytes = PART_BYTES.max(size.div_ceil(MAX_PARTS));
        let mut missing = Vec::from_iter(1..=size.div_ceil(part_bytes) as u16);
        missing.retain(|number| !upload.parts.lock().contains_key(number));
        if let Some(&last_number) = missing.last() {
            let mut starting = Some(self.starting.lock().await);
            let start = |number: u16| {
                let last = starting.take_if(|_| number == last_number);
                async move {
                    let permit = self
                        .cache
                        .shared
                        .transfers
                        .acquire(Demand::of(Lane::Flush(upload.source.id()), &upload.origin))
                        .await;
                    drop(last);
                    let end = u64::from(number) * part_bytes;
                    let adding = self.add_part(
                        upload,
                        sources,
                        number,
                        end - part_bytes..end.min(size),
                        permit,
                    );
                    Ok(adding.boxed())
                }
            };
            let sending = stream::iter(missing)
                .then(start)
                .try_buffer_unordered(usize::MAX);
            sending.boxed().try_collect::<()>().await?;
        }
        Ok(Vec::from_iter(upload.parts.lock().clone()))
    }

    async fn add_part(
        &self,
        upload: &Upload,
        sources: &CopySources,
        number: u16,
        range: Range<u64>,
        permit: Permit,
    ) -> Result<(), UploadError> {
        let length = range.end - range.start;
        let etag = match self.copy_part(upload, sources, number, &range).await? {
            Some(etag) => {
                permit.succeed(length);
                etag
            }
            None => self.upload_part(upload, number, range, permit).await?,
        };
        upload.parts.lock().insert(number, etag);
        if self.progress.advance(Step::Part(number), length) {
            self.record_progress(|entry| entry.sent_bytes += length);
        }
        Ok(())
    }

    /// Returns the part's ETag, or `None` if the origin cannot copy it.
    async fn copy_part(
        &self,
        Upload {
            origin, name, id, ..
        }: &Upload,
        sources: &CopySources,
        number: u16,
        range: &Range<u64>,
    ) -> Result<Option<String>, UploadError> {
        let mut backoff = RETRY;
        while let Some((source, range)) = sources.of_range(range) {
            match origin.copy_part(name, id, number, source, range).await {
                Ok(etag) => return Ok(Some(etag)),
                Err(error) if error.is_transient() && backoff.failures() < COPY_RETRIES => {
                    self.back_off(error, &mut backoff).await?;
                }
                Err(error) => sources.give_up(error)?,
            }
        }
        Ok(None)
    }

    /// Returns the part's ETag, or `None` unless the worker of `permit` has sent it.
    async fn delegate_part(
        &self,
        upload: &Upload,
        number: u16,
        range: &Range<u64>,
        permit: &mut Permit,
    ) -> Option<String> {
        if !permit.has_worker() {
            return None;
        }
        let cache = &self.cache;
        // They are held until the end, so that a rewrite does not free their chunks.
        let stored = cache
            .objects
            .stored_extents(&*cache.entry_object(&self.key)?, range.clone(), usize::MAX)
            .ok()?;
        let extents = stored.iter().map(|stored| StoredExtent {
            range: stored.range.clone(),
            skip: stored.skip,
            located: cache.objects.locate_chunks(&stored.extent),
        });
        let extents = Vec::from_iter(extents);
        // Only the leader's reader fills a gap between extents with zeros.
        if extents
            .iter()
            .map(|extent| extent.range.end - extent.range.start)
            .sum::<u64>()
            != range.end - range.start
        {
            return None;
        }
        let task = Task::Part {
            object: upload.source.object(&self.key.owner, &upload.name),
            upload: upload.id.clone(),
            number,
            extents,
        };
        permit
            .delegate(
                cache.objects.next_version(),
                task,
                &mut self.on_sent(range.start),
            )
            .await
    }

    async fn upload_part(
        &self,
        upload: &Upload,
        number: u16,
        range: Range<u64>,
        mut permit: Permit,
    ) -> Result<String, UploadError> {
        let Upload {
            origin, name, id, ..
        } = upload;
        let length = range.end - range.start;
        if let Some(etag) = self
            .delegate_part(upload, number, &range, &mut permit)
            .await
        {
            permit.succeed(length);
            return Ok(etag);
        }
        let permit = permit.for_leader().await;
        let part = PartBody::hash(self.cache.objects.budget(), length, || {
            self.read(range.clone())
        })
        .await?;
        let mut backoff = RETRY;
        loop {
            let body = part.open(self.on_sent(range.start))?;
            match origin
                .upload_part_with_md5(name, id, number, length, part.md5, body)
                .await
            {
                Ok(etag) => {
                    permit.succeed(length);
                    return Ok(etag);
                }
                Err(error) => self.back_off(error, &mut backoff).await?,
            }
        }
    }
}
