//! Stores one object or part: on the nodes if the gateway allows that, and otherwise through it.

use std::{io, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use infinicache_engine::{Pieces, Source};
use infinicache_erasure::UNIT_MAX;
use infinicache_host::{boxed, clock};
use infinicache_remote::{NodeLinks, TicketClaim};
use infinicache_wire::s3_direct::{
    self, PARAMETER, TICKET_PARAMETER, WANTS_TICKET, WriteReply, WriteRequest,
};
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
const MAX_INLINE_BYTES: u64 = 512 << 10;

/// How long the gateway may take to open a write. Behind an HTTP proxy that buffers requests, it
/// never does.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends PutObject or UploadPart with retries, and returns the ETag.
#[boxed]
pub(super) async fn store(gateways: &Gateways, request: Request) -> Result<String, Error> {
    let mut retry = gateways.retry();
    let size = request.body_length();
    let bucket = request
        .bucket_of_plain()
        .filter(|_| size > MAX_INLINE_BYTES);
    let mut claim = gateways
        .usable_nodes()
        .zip(bucket)
        .and_then(|(nodes, bucket)| nodes.claim_ticket(bucket, request.path().as_bytes(), size));
    if let Some(ticketed) = claim.take_if(|claim| claim.ticket().is_some()) {
        let connection = gateways.connect(&mut retry).await?;
        match Box::pin(store_with_ticket(connection, gateways, &request, ticketed)).await {
            Ok(Some(etag)) => return Ok(etag),
            Ok(None) => {}
            Err(error) => retry.after(retry::of_change(error)).await?,
        }
    }
    while let Some(nodes) = gateways.usable_nodes()
        && size > MAX_INLINE_BYTES
    {
        let connection = gateways.connect(&mut retry).await?;
        match Box::pin(DirectWrite::send(
            connection,
            nodes,
            &request,
            claim.is_some(),
        ))
        .await
        {
            Ok(write) => match write.commit(claim.as_ref()).await {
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

/// Sends the units for the ticket of `claim`, and then asks for the commit. Returns the ETag, or `None` if the
/// ticket has had no effect.
async fn store_with_ticket(
    connection: Checkout<'_>,
    gateways: &Gateways,
    request: &Request,
    claim: TicketClaim,
) -> Result<Option<String>, Error> {
    let Some((nodes, ticket)) = gateways.nodes.as_ref().zip(claim.ticket()) else {
        return Ok(None);
    };
    let size = request.body_length();
    let mut source = Pieces::default();
    source.extend(request.body.iter().cloned());
    let commit = request
        .clone()
        .body(Vec::new())
        .parameter(PARAMETER, size)
        .parameter(TICKET_PARAMETER, ticket.id());
    let committing = async {
        let response = connection.send(&commit).await?;
        if response.status == StatusCode::NOT_IMPLEMENTED {
            return Ok(None);
        }
        stored(&mut response.check().await?, Some(&claim)).await
    };
    let result = nodes
        .write_ahead(ticket, size, &mut source, committing)
        .await
        .unwrap_or(Ok(None));
    // That is no fault of the ticket.
    if result
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::PreconditionFailed)
    {
        claim.settle(None);
    }
    result
}

/// Reads the messages that end a write, and returns its ETag. Returns `None` if the gateway needs the bytes.
async fn stored(
    response: &mut Response,
    claim: Option<&TicketClaim>,
) -> Result<Option<String>, Error> {
    let mut reply = response.message().await?;
    let mut next = None;
    if let WriteReply::Ticket(ticket) = reply {
        next = Some(ticket);
        reply = response.message().await?;
    }
    match reply {
        WriteReply::Stored(etag) => {
            claim.inspect(|claim| claim.settle(next));
            // This only makes the connection reusable.
            let _ = response.rest().await;
            Ok(Some(etag))
        }
        WriteReply::Failed { status, .. } if status == StatusCode::NOT_IMPLEMENTED => Ok(None),
        other => Err(failure(other)),
    }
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
        wants_ticket: bool,
    ) -> Result<Self, Error> {
        let size = request.body_length();
        let mut request = request.clone().parameter(PARAMETER, size);
        if wants_ticket {
            request = request.header(WANTS_TICKET, "1");
        }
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

    async fn commit(mut self, claim: Option<&TicketClaim>) -> Result<String, Error> {
        // If the connection has ended, the response has the reason.
        let _ = self.requests.try_send(WriteRequest::Commit);
        let etag = stored(&mut self.response, claim).await?;
        etag.ok_or_else(|| Error::invalid_response("the commit is not supported"))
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
