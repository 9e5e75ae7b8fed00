//! An object that comes in parts.
//!
//! A task puts the value while parts come. It takes them off a queue, which holds no more than what
//! callers wait to have taken.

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

/// What the task is sent.
enum Message {
    Bytes(Bytes),
    /// All before it has been taken.
    Taken(oneshot::Sender<()>),
    Complete,
}

/// How the put ended, for all who want to know.
type Ended = Shared<BoxFuture<'static, Result<Version, Arc<Error>>>>;

/// An upload. What is neither completed nor failed when this is dropped is given up.
pub(super) struct CacheUpload {
    /// None once it is over.
    parts: Option<UnboundedSender<Message>>,
    ended: Ended,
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
        let stopped = |_| io::Error::other("the client's runtime stops");
        let ended = async move {
            let ended = ended.await;
            ended.unwrap_or_else(|gone| Err(Arc::new(Error::of(stopped(gone).into()))))
        };
        Self {
            parts: Some(parts),
            ended: ended.boxed().shared(),
        }
    }
}

/// The next bytes, with what comes after them.
async fn next(
    mut received: UnboundedReceiver<Message>,
) -> io::Result<Option<(Bytes, UnboundedReceiver<Message>)>> {
    loop {
        match received.recv().await {
            Some(Message::Bytes(bytes)) => return Ok(Some((bytes, received))),
            Some(Message::Taken(tell)) => drop(tell.send(())),
            Some(Message::Complete) => return Ok(None),
            None => return Err(io::Error::other("the upload was given up")),
        }
    }
}

#[async_trait]
impl MultipartUpload for CacheUpload {
    fn put_part(&mut self, payload: PutPayload) -> UploadPart {
        let (tell, taken) = oneshot::channel();
        if let Some(parts) = &self.parts {
            let bytes = payload.into_iter().map(Message::Bytes);
            // If the task has ended, `taken` tells.
            let all = bytes.chain([Message::Taken(tell)]);
            all.for_each(|message| drop(parts.send(message)));
        }
        let ended = self.ended.clone();
        let part = async move {
            if taken.await.is_err() {
                ended.await.map_err(generic)?;
                return Err(generic("the upload is complete"));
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
