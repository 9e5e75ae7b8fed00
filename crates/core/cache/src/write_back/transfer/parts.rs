//! The multipart upload of an entry. Each part is copied by the origin, or sent with its MD5.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use infinicache_host::clock;
use infinicache_origin::{Origin, UploadError};

use super::{
    limit::{MAX_PARTS, PART_BYTES},
    progress::Step,
    sources::{COPY_RETRIES, Sources},
    state::{Target, Transfer},
};

/// An unfinished upload at an origin.
pub(super) struct Upload {
    origin: Arc<Origin>,
    name: Vec<u8>,
    id: String,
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
        sources: &Sources,
    ) -> Result<Vec<(u16, String)>, UploadError> {
        let size = self.key.size;
        let part_bytes = PART_BYTES.max(size.div_ceil(MAX_PARTS));
        let mut missing = Vec::from_iter(1..=size.div_ceil(part_bytes) as u16);
        missing.retain(|number| !upload.parts.lock().contains_key(number));
        if let Some(&last_number) = missing.last() {
            let mut starting = Some(self.limit.starting.lock().await);
            let start = |number: u16| {
                let last = starting.take_if(|_| number == last_number);
                async move {
                    let permit = self.limit.permits.acquire().await;
                    drop(last);
                    let end = u64::from(number) * part_bytes;
                    let adding =
                        self.add_part(upload, sources, number, end - part_bytes..end.min(size));
                    Ok(adding.inspect(move |_| drop(permit)).boxed())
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
        sources: &Sources,
        number: u16,
        range: Range<u64>,
    ) -> Result<(), UploadError> {
        let length = range.end - range.start;
        let began = clock::now();
        let etag = match self.copy_part(upload, sources, number, &range).await? {
            Some(etag) => etag,
            None => self.upload_part(upload, number, range).await?,
        };
        upload.parts.lock().insert(number, etag);
        self.limit.record_part(clock::now() - began);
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
        sources: &Sources,
        number: u16,
        range: &Range<u64>,
    ) -> Result<Option<String>, UploadError> {
        let mut failures = 0;
        while let Some((source, range)) = sources.of_range(range) {
            match origin.copy_part(name, id, number, source, range).await {
                Ok(etag) => return Ok(Some(etag)),
                Err(error) if error.is_transient() && failures < COPY_RETRIES => {
                    self.back_off(error, &mut failures).await?;
                }
                Err(error) => sources.give_up(error)?,
            }
        }
        Ok(None)
    }

    async fn upload_part(
        &self,
        Upload {
            origin, name, id, ..
        }: &Upload,
        number: u16,
        range: Range<u64>,
    ) -> Result<String, UploadError> {
        let length = range.end - range.start;
        let (content, md5) = self.hash(range).await?;
        let mut failures = 0;
        loop {
            let body = self.body(&content)?;
            match origin
                .upload_part_with_md5(name, id, number, length, md5, body)
                .await
            {
                Ok(etag) => return Ok(etag),
                Err(error) => self.back_off(error, &mut failures).await?,
            }
        }
    }
}
