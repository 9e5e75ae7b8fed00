//! Multipart uploads.
//!
//! A background task streams parts from a queue into a single put. `put_part` completes only when
//! the task has consumed the part, so the queue holds only parts that callers are still awaiting.

use std::{fmt, io, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
    stream,
};
use infinicache_host::task;
use object_store::{MultipartUpload, PutPayload, PutResult, Result, UploadPart, path::Path};
use tokio::sync::{
    mpsc::{self, UnboundedReceiver, UnboundedSender},
    oneshot,
};

use super::{error::generic, object::put_result};
use crate::{error::Error, handle::Client, metadata::Version, options::PutOptions};

/// A message to the upload task.
enum Message {
    Bytes(Bytes),
    /// Requests a notification once all earlier messages have been consumed.
    Taken(oneshot::Sender<()>),
    Complete,
}

/// The result of the put, shared by everyone who waits for it.
type SharedResult = Shared<BoxFuture<'static, Result<Version, Arc<Error>>>>;

/// A multipart upload. Dropping it before it completes aborts it.
pub(super) struct CacheUpload {
    /// `None` once the upload has been completed or aborted.
    parts: Option<UnboundedSender<Message>>,
    ended: SharedResult,
}

impl CacheUpload {
    pub(super) fn begin(client: Client, location: Path, options: PutOptions) -> Self {
        let (parts, received) = mpsc::unbounded_channel();
        let (report, ended) = oneshot::channel();
        task::spawn(async move {
            let pieces = stream::try_unfold(received, next);
            let put = client.put_stream(location.as_ref(), pieces, options).await;
            // The caller may have dropped the upload.
            let _ = report.send(put.map_err(Arc::new));
        });
        let stopped = |_| io::Error::other("the client's runtime is shutting down");
        let ended = async move {
            let ended = ended.await;
            ended.unwrap_or_else(|gone| Err(Arc::new(Error::from_engine(stopped(gone).into()))))
        };
        Self {
            parts: Some(parts),
            ended: ended.boxed().shared(),
        }
    }
}

/// Receives the next bytes of the value, and returns them with the receiver.
async fn next(
    mut received: UnboundedReceiver<Message>,
) -> io::Result<Option<(Bytes, UnboundedReceiver<Message>)>> {
    loop {
        match received.recv().await {
            Some(Message::Bytes(bytes)) => return Ok(Some((bytes, received))),
            Some(Message::Taken(notify)) => drop(notify.send(())),
            Some(Message::Complete) => return Ok(None),
            None => return Err(io::Error::other("the upload was aborted")),
        }
    }
}

#[async_trait]
impl MultipartUpload for CacheUpload {
    fn put_part(&mut self, payload: PutPayload) -> UploadPart {
        let (notify, taken) = oneshot::channel();
        if let Some(parts) = &self.parts {
            let bytes = payload.into_iter().map(Message::Bytes);
            // If the task has exited, `taken` fails and the error is reported below.
            let all = bytes.chain([Message::Taken(notify)]);
            all.for_each(|message| drop(parts.send(message)));
        }
        let ended = self.ended.clone();
        let part = async move {
            if taken.await.is_err() {
                ended.await.map_err(generic)?;
                return Err(generic("the upload is already complete"));
            }
            Ok(())
        };
        part.boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        if let Some(parts) = self.parts.take() {
            let _ = parts.send(Message::Complete);
        }
        self.ended.clone().await.map(put_result).map_err(generic)
    }

    async fn abort(&mut self) -> Result<()> {
        self.parts = None;
        let _ = self.ended.clone().await;
        Ok(())
    }
}

impl fmt::Debug for CacheUpload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CacheUpload(..)")
    }
}
