//! Writes an object: in one request if it is short, and otherwise as a multipart upload.

use std::{collections::VecDeque, fmt, mem, time::Duration};

use bytes::Bytes;
use http::Method;
use infinicache_host::{boxed, clock, task};
use quick_xml::escape::escape;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::{
    handle::Bucket, options::ObjectOptions, request::Request, upload, windows::WINDOW_BYTES,
};
use crate::error::{Error, ErrorKind};

/// The number of parts that one writer sends concurrently.
const CONCURRENT_PARTS: usize = 4;

/// The maximum number of parts in S3.
const MAX_PARTS: u64 = 10_000;

/// The number of equal parts of an object whose size is unknown. The others still reach 5 TiB.
const EQUAL_PARTS: usize = 8_000;

/// How long a failed write waits for its parts to be freed. That continues in the background.
const ABORT_WAIT: Duration = Duration::from_secs(2);

impl Bucket {
    /// Stores the concatenation of `pieces` as an object, and returns its ETag.
    ///
    /// The pieces are not copied, so [`Bytes::from_owner`] can lend any memory.
    ///
    /// # Errors
    ///
    /// See [`ObjectWriter::finish`].
    pub async fn put(
        &self,
        key: &str,
        pieces: Vec<Bytes>,
        options: &ObjectOptions,
    ) -> Result<String, Error> {
        let mut writer = self.writer(key, options);
        writer.size = Some(pieces.iter().map(|piece| piece.len() as u64).sum());
        for piece in pieces {
            writer.write(piece).await?;
        }
        writer.finish().await
    }

    /// Starts to write an object whose size need not be known.
    pub fn writer(&self, key: &str, options: &ObjectOptions) -> ObjectWriter {
        ObjectWriter {
            bucket: self.clone(),
            key: key.to_owned(),
            options: options.clone(),
            size: None,
            pending: Vec::new(),
            pending_bytes: 0,
            upload_id: None,
            sending: VecDeque::new(),
            etags: Vec::new(),
            is_broken: false,
        }
    }
}

/// A writer of one object, which becomes visible with [`finish`](Self::finish). Dropping the writer
/// discards what it has written.
///
/// It keeps up to five parts, so that it can send them again. A part has 32 MiB. Beyond 250 GiB
/// that doubles after every 100 parts, which an origin that requires equal parts refuses.
#[must_use]
pub struct ObjectWriter {
    bucket: Bucket,
    key: String,
    options: ObjectOptions,
    /// The size of the object, if it is known in advance.
    size: Option<u64>,
    /// The start of the next part.
    pending: Vec<Bytes>,
    pending_bytes: u64,
    /// The multipart upload, while there is one.
    upload_id: Option<String>,
    sending: VecDeque<AbortOnDropHandle<Result<String, Error>>>,
    /// The ETags of the parts before those in `sending`.
    etags: Vec<String>,
    /// True if a write has failed or was cancelled, so that bytes may be missing.
    is_broken: bool,
}

impl ObjectWriter {
    /// Appends `bytes`. Waits while too many parts are being sent.
    ///
    /// # Errors
    ///
    /// Fails if an earlier part could not be stored. After an error or a cancellation, all further
    /// calls fail.
    pub async fn write(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        self.check_intact()?;
        self.is_broken = true;
        while !bytes.is_empty() {
            let room =
                part_bytes(self.etags.len() + self.sending.len(), self.size) - self.pending_bytes;
            if room > 0 {
                let length = room.min(bytes.len() as u64);
                self.pending.push(bytes.split_to(length as usize));
                self.pending_bytes += length;
            } else if let Err(error) = Box::pin(self.send_part()).await {
                return Err(self.fail(error).await);
            }
        }
        self.is_broken = false;
        Ok(())
    }

    /// Stores the object, and returns its ETag.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::PreconditionFailed`] if a condition is not met, and [`ErrorKind::NoRoom`]
    /// if the object does not fit. The key is unchanged, except after [`ErrorKind::OutcomeUnknown`].
    pub async fn finish(mut self) -> Result<String, Error> {
        self.check_intact()?;
        if self.upload_id.is_none() {
            let request = self
                .request(Method::PUT)?
                .headers(&self.options.headers)
                .headers(&self.options.conditions)
                .body(mem::take(&mut self.pending));
            return upload::store(&self.bucket.gateways, request).await;
        }
        match Box::pin(self.complete()).await {
            Ok(etag) => Ok(etag),
            Err(error) => Err(self.fail(error).await),
        }
    }

    fn check_intact(&self) -> Result<(), Error> {
        if self.is_broken {
            let text = "an earlier write to this object failed or was cancelled";
            return Err(Error::new(ErrorKind::InvalidInput, text));
        }
        Ok(())
    }

    /// Returns a request about the upload, or about the object if there is none.
    fn request(&self, method: Method) -> Result<Request, Error> {
        let request = Request::new(method, self.bucket.path(&self.key)?);
        Ok(match &self.upload_id {
            Some(id) => request.parameter("uploadId", id),
            None => request,
        })
    }

    /// Starts to send the pending bytes as the next part.
    #[boxed]
    async fn send_part(&mut self) -> Result<(), Error> {
        let gateways = self.bucket.gateways.clone();
        if self.upload_id.is_none() {
            let request = self
                .request(Method::POST)?
                .parameter("uploads", "")
                .headers(&self.options.headers);
            let id = gateways.change(&request).await?.upload_id;
            self.upload_id =
                Some(id.ok_or_else(|| Error::invalid_response("the upload has no ID"))?);
        }
        self.wait_for_parts(CONCURRENT_PARTS - 1).await?;
        let request = self
            .request(Method::PUT)?
            .parameter("partNumber", self.etags.len() + self.sending.len() + 1)
            .body(mem::take(&mut self.pending));
        self.pending_bytes = 0;
        let sending = task::spawn(async move { upload::store(&gateways, request).await });
        self.sending.push_back(AbortOnDropHandle::new(sending));
        Ok(())
    }

    /// Waits until at most `limit` parts are being sent.
    async fn wait_for_parts(&mut self, limit: usize) -> Result<(), Error> {
        while self.sending.len() > limit
            && let Some(part) = self.sending.pop_front()
        {
            self.etags
                .push(part.await.map_err(|_| Error::WRITE_ABORTED)??);
        }
        Ok(())
    }

    #[boxed]
    async fn complete(&mut self) -> Result<String, Error> {
        self.send_part().await?;
        self.wait_for_parts(0).await?;
        let mut document = String::from("<CompleteMultipartUpload>");
        for (number, etag) in (1..).zip(&self.etags) {
            let etag = escape(etag);
            document +=
                &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        let request = self
            .request(Method::POST)?
            .headers(&self.options.conditions)
            .body(vec![(document + "</CompleteMultipartUpload>").into()]);
        let etag = self.bucket.gateways.change(&request).await?.etag;
        self.upload_id = None;
        etag.ok_or_else(|| Error::invalid_response("the ETag is missing"))
    }

    /// Aborts the upload before it returns `error`, after which the process may exit.
    async fn fail(&mut self, error: Error) -> Error {
        if let Some(aborting) = self.abort() {
            clock::within(ABORT_WAIT, aborting).await;
        }
        error
    }

    fn abort(&mut self) -> Option<JoinHandle<()>> {
        self.sending.clear();
        let id = self.upload_id.take()?;
        let request = self.request(Method::DELETE).ok()?.parameter("uploadId", id);
        let gateways = self.bucket.gateways.clone();
        Some(self.bucket.gateways.runtime.spawn(task::scoped(async move {
            if let Err(error) = gateways.change(&request).await {
                debug!(%error, "failed to abort an upload");
            }
        })))
    }
}

/// Returns the size of a part after `earlier` others, in an object of `size` bytes if that is known.
///
/// Some servers, such as R2, require equal parts. So they grow only when S3's limit on their number
/// comes near, up to 4 GiB.
fn part_bytes(earlier: usize, size: Option<u64>) -> u64 {
    match size {
        Some(size) => size
            .div_ceil(MAX_PARTS)
            .max(1)
            .next_multiple_of(WINDOW_BYTES),
        None => {
            WINDOW_BYTES
                << (earlier + 1)
                    .saturating_sub(EQUAL_PARTS)
                    .div_ceil(100)
                    .min(7)
        }
    }
}

impl Drop for ObjectWriter {
    fn drop(&mut self) {
        self.abort();
    }
}

impl fmt::Debug for ObjectWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectWriter")
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_equal_and_reach_the_largest_object() {
        for (size, equal_up_to) in [(None, 250 << 30), (Some(5 << 40), 5 << 40)] {
            let parts = || (0..10_000).map(|earlier| part_bytes(earlier, size));
            let equal = parts().take_while(|bytes| *bytes == part_bytes(0, size));
            assert!(equal.sum::<u64>() >= equal_up_to);
            assert!(parts().sum::<u64>() >= 5 << 40);
            assert!(parts().all(|bytes| bytes <= 5 << 30));
        }
    }
}
