//! Lets a client [exchange an object's bytes with the nodes](infinicache_wire::s3_direct).
//!
//! Its request is authorized and run like any other. Only the source or destination of the bytes
//! differs.

use std::{ops::Range, sync::Arc};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::header;
use infinicache_http::{
    Body, ByteStream, DirectUpload, Object, Response, direct_read, locate_until, located_bytes,
    set_extents,
};
use infinicache_web::headers::header_text;
use infinicache_wire::{
    s3_direct::{self, PARAMETER, TICKET_PARAMETER, WARMING, WILL_READ, WriteReply},
    ticket::TicketId,
    transfers::{MAX_WARM_RANGES, Warming, parse_ranges},
};
use parking_lot::Mutex;
use tokio::time;

use crate::{
    auth::identity::Identity,
    call::Call,
    error::{Result, S3Error},
    payload::Payload,
    response::{self, KEEP_ALIVE_INTERVAL},
};

/// The extension of a request that holds its upload until the operation takes it.
#[derive(Clone)]
struct PendingUpload(Arc<Mutex<Option<DirectUpload>>>);

pub(crate) fn is_requested(call: &Call) -> bool {
    call.target.query.has(PARAMETER) || call.target.query.has(TICKET_PARAMETER)
}

/// Returns whether the sender may get the nodes' addresses and tokens. Signature version 2 does not
/// cover the parameter, so anyone with a presigned URL could add it.
fn is_allowed(call: &Call) -> bool {
    matches!(
        call.identity,
        Identity::Unrestricted | Identity::Key(_, Some(_))
    )
}

/// Makes the first extents of `range` the body of `response`. Returns false if the client must get
/// the bytes instead.
pub(crate) async fn locate(
    call: &Call,
    object: &Object,
    range: Range<u64>,
    response: &mut Response,
) -> bool {
    let size = object.located().size;
    let headers = &call.request.headers;
    let Some(until) = locate_until(headers, &range, size).filter(|_| is_allowed(call)) else {
        return false;
    };
    let located = range.start..until;
    let extents = object.extents(range, until).await.unwrap_or_default();
    if !extents.is_empty() {
        object.report_read(located_bytes(headers, &extents, &located));
        set_extents(response, size, &extents);
    }
    !extents.is_empty()
}

/// Counts what the client says that it has read from the nodes.
pub(crate) fn count_reported(call: &Call, object: &Object, response: &mut Response) {
    if is_allowed(call)
        && let Some(bytes) = direct_read(&call.request.headers, response)
    {
        object.report_direct_read(bytes);
    }
}

/// Makes the cache fetch the ranges that the client will read, and adds its progress to `response`.
pub(crate) async fn announce(call: &Call, object: &Object, response: &mut Response) -> Result<()> {
    let ranges = call
        .header(WILL_READ)
        .and_then(|text| parse_ranges(text.as_bytes()));
    let invalid = || {
        S3Error::INVALID_ARGUMENT.because(format!(
            "{WILL_READ} must be a list of at most {MAX_WARM_RANGES} [start,end] pairs"
        ))
    };
    let ranges = ranges.ok_or_else(invalid)?;
    let warming = if !object.located().has_origin {
        Some(Warming {
            missing: 0,
            is_running: false,
        })
    } else if is_allowed(call) {
        // If this fails, the reads fetch the pages themselves.
        let leader = call.services.objects.leader();
        leader.warm(&call.stored_key(), ranges).await.ok().flatten()
    } else {
        None
    };
    if let Some(warming) = warming {
        response::set(
            response,
            WARMING,
            String::from_utf8_lossy(&s3_direct::encode(&warming)).trim_end(),
        );
    }
    Ok(())
}

/// Runs `operation`, which is PutObject or UploadPart, while it exchanges messages with the client.
pub(crate) async fn upload(
    mut call: Call,
    body: ByteStream,
    operation: fn(Call, ByteStream) -> BoxFuture<'static, Result<Response>>,
) -> Result<Response> {
    if !is_allowed(&call) {
        return Err(needs_bytes());
    }
    let size = call
        .target
        .query
        .get(PARAMETER)
        .and_then(|it| it.parse::<u64>().ok());
    let size =
        size.ok_or(S3Error::INVALID_ARGUMENT.because("ic-direct must be a size in bytes"))?;
    for name in ["content-length", "x-amz-decoded-content-length"] {
        call.request.headers.insert(name, size.into());
    }
    // The client has this ticket from a gateway of release 0.4.0, and will send the bytes again.
    if let Some(ticket) = call.target.query.get(TICKET_PARAMETER) {
        return Err(match ticket.parse::<TicketId>() {
            Ok(_) => needs_bytes(),
            Err(_) => S3Error::INVALID_ARGUMENT.because("ic-ticket must be a ticket's ID"),
        });
    }
    let (upload, mut replies) = DirectUpload::new(size, body);
    let upload = PendingUpload(Arc::new(Mutex::new(Some(upload))));
    call.request.extensions.insert(upload);
    // An operation that has to see the bytes reads this body instead of taking the upload.
    let mut running = operation(call, stream::iter([Err(needs_bytes().into())]).boxed());
    let opened = tokio::select! {
        biased;
        result = &mut running => return result,
        Some(opened) = replies.recv() => Some(opened),
        () = time::sleep(KEEP_ALIVE_INTERVAL) => None,
    };
    let replies = stream::poll_fn(move |context| replies.poll_recv(context));
    let rest = stream::select(replies, running.map(last_reply).into_stream());
    let replies = stream::iter(opened).chain(rest).boxed();
    // Every release of the library skips spaces before a message, and takes them for progress.
    let lines = stream::unfold(replies, async |mut replies| {
        let piece = match time::timeout(KEEP_ALIVE_INTERVAL, replies.next()).await {
            Ok(reply) => s3_direct::encode(&reply?),
            Err(_) => " ".into(),
        };
        Some((Ok(piece), replies))
    });
    Ok(Response::new(Body::stream(lines.boxed(), None)))
}

/// Fails if the request is a direct write, which makes its client send it again with the bytes.
pub(crate) fn require_body(call: &Call) -> Result<()> {
    match call.request.extensions.get::<PendingUpload>() {
        Some(_) => Err(needs_bytes()),
        None => Ok(()),
    }
}

pub(crate) fn needs_bytes() -> S3Error {
    S3Error::NOT_IMPLEMENTED.because("This write must have its bytes in its body")
}

/// Returns the request's direct upload, unless `payload` must be hashed.
pub(crate) fn take_upload(call: &Call, payload: &Payload) -> Option<DirectUpload> {
    let upload = call.request.extensions.get::<PendingUpload>()?;
    let expected = &payload.expected;
    let needs_hash = expected.md5.is_some()
        || expected.sha256.is_some()
        || expected.checksum.is_some()
        || payload.length <= Some(call.bucket.md5_up_to());
    upload.0.lock().take_if(|_| !needs_hash)
}

fn last_reply(result: Result<Response>) -> WriteReply {
    match result {
        Ok(response) => {
            let etag = header_text(response.headers(), header::ETAG);
            WriteReply::Stored(etag.unwrap_or_default().into())
        }
        Err(error) => WriteReply::Failed {
            status: error.status().as_u16(),
            document: error.to_xml().finish(),
        },
    }
}
