//! Stores one object or part: on the nodes if the gateway allows that, and otherwise through it.

use std::{io, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_engine::{Pieces, Source};
use infinicache_erasure::UNIT_MAX;
use infinicache_host::{boxed, clock};
use infinicache_remote::NodeLinks;
use infinicache_wire::s3_direct::{self, PARAMETER, WriteReply, WriteRequest};
use tokio::sync::mpsc;
use tracing::debug;

use super::{
    documents,
    gateways::{Checkout, Gateways},
    request::Request,
    response::{Response, timed_out},
    retry,
};
use crate::error::{Error, ErrorKind};

/// The size up to which the gateway needs the bytes, because their MD5 is the ETag.
const MAX_MD5_ETAG_BYTES: u64 = 512 << 10;

/// How long the gateway may take to open a write. Behind an HTTP proxy that buffers requests, it
/// never does.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends PutObject or UploadPart with retries, and returns the ETag.
#[boxed]
pub(super) async fn store(gateways: &Gateways, request: Request) -> Result<String, Error> {
    let mut retry = gateways.retry();
    let size = request.body_length();
    while let Some(nodes) = gateways.usable_nodes()
        && size > MAX_MD5_ETAG_BYTES
    {
        let connection = gateways.connect(&mut retry).await?;
        match Box::pin(DirectWrite::send(connection, nodes, &request)).await {
            Ok(write) => match write.commit().await {
                Ok(etag) => return Ok(etag),
                Err(error) => retry.after(retry::of_change(error)).await?,
            },
            Err(error) if is_final(&error) => return Err(error),
            Err(error) if error.is_retryable() && nodes.has_busy_node() => {
                retry.after(error).await?;
                continue;
            }
            Err(error) => debug!(%error, "no direct write; writing through the gateway"),
        }
        break;
    }
    let etag = gateways.change_with(&request, retry).await?.etag;
    etag.ok_or_else(|| Error::invalid_response("the ETag is missing"))
}

/// Returns whether the gateway would refuse the bytes too.
fn is_final(error: &Error) -> bool {
    use ErrorKind::{NoRoom, NotFound, PreconditionFailed, Unauthorized};
    matches!(
        error.kind(),
        NoRoom | NotFound | PreconditionFailed | Unauthorized
    )
}

/// A write that the gateway has opened. Dropping it aborts it.
struct DirectWrite {
    requests: mpsc::Sender<WriteRequest>,
    response: Response,
    unsent: Pieces,
    size: u64,
    stripe_bytes: u64,
    reserved: u64,
}

impl DirectWrite {
    /// Opens a write, and sends the body of `request` to its nodes.
    async fn send(
        connection: Checkout<'_>,
        nodes: &NodeLinks,
        request: &Request,
    ) -> Result<Self, Error> {
        let size = request.body_length();
        let request = request.clone().parameter(PARAMETER, size);
        let (requests, receiver) = mpsc::channel(1);
        // Only a commit completes the body, or a server that ignores the parameter would store it.
        let body = stream::unfold(Some(receiver), async |receiver| {
            let mut receiver = receiver?;
            let message = receiver.recv().await;
            let line = message.as_ref().map(s3_direct::encode);
            let continues = matches!(message, Some(WriteRequest::Reserve(_)));
            Some((
                line.ok_or_else(|| io::Error::other("write aborted")),
                continues.then_some(receiver),
            ))
        });
        let opening = clock::within(
            OPEN_TIMEOUT,
            connection.stream(&request, body.boxed(), None),
        );
        let mut response = opening.await.ok_or_else(timed_out)??.check().await?;
        let opened = match response.message().await? {
            WriteReply::Opened(opened) => opened,
            other => return Err(failure(other)),
        };
        let mut write = Self {
            requests,
            response,
            unsent: Pieces::default(),
            size,
            stripe_bytes: u64::from(opened.data) * UNIT_MAX as u64,
            reserved: opened.reserved,
        };
        write.unsent.extend(request.body);
        match nodes.write(opened, size, &mut write).await {
            Ok(()) => Ok(write),
            Err(infinicache_engine::Error::Io(error)) => {
                Err(error.downcast().unwrap_or_else(Error::from))
            }
            Err(error) => Err(Error::from_engine(error)),
        }
    }

    async fn commit(mut self) -> Result<String, Error> {
        match self.exchange(WriteRequest::Commit).await? {
            WriteReply::Stored(etag) => {
                // This only makes the connection reusable.
                let _ = self.response.rest().await;
                Ok(etag)
            }
            other => Err(failure(other)),
        }
    }

    async fn exchange(&mut self, request: WriteRequest) -> Result<WriteReply, Error> {
        // If the connection has ended, the response has the reason.
        let _ = self.requests.try_send(request);
        self.response.message().await
    }
}

impl Source for DirectWrite {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        let end = self.size - self.unsent.len() as u64 + length as u64;
        let needed = end.next_multiple_of(self.stripe_bytes).min(self.size);
        if needed > self.reserved {
            self.reserved = match self.exchange(WriteRequest::Reserve(needed)).await? {
                WriteReply::Reserved(bytes) => bytes,
                other => return Err(failure(other).into()),
            };
        }
        Ok(self.unsent.take(length))
    }
}

fn failure(reply: WriteReply) -> Error {
    match reply {
        WriteReply::Failed { status, document } => documents::error(status, document.as_bytes()),
        _ => Error::invalid_response("a message is out of order"),
    }
}
