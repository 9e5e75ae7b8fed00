//! Sends a put that has no room in the backlog to the origin, as an upload of one part.
//!
//! The origin must not show the object before the backlog, but its client times out unless the body is
//! read. A part is invisible, so the body can flow at the origin's pace, and only the completion waits.

use infinicache_host::task;
use infinicache_origin::{completion_document, xml};
use tokio::sync::oneshot;

use crate::{
    call::Call,
    error::{Result, S3Error},
    metadata::Metadata,
    origin_key::OriginKey,
    payload::digest::{Content, Digests},
    staging::Staging,
    through::Through,
    write_back::{self, Sender},
};

/// Returns whether the request's put of `length` bytes should reach its S3 origin this way.
pub(crate) async fn is_needed(call: &Call, key: &OriginKey, length: Option<u64>) -> Result<bool> {
    // The ETag will not be an MD5, and an upload would lack the headers that only the origin checks.
    Ok(Sender::of(call, length.unwrap_or(0)) == Sender::Blocked
        && !call.is_from_java()
        && write_back::has_backlog(call).await?
        && write_back::through_reason(call, key)?.is_none())
}

/// Stores the request's object after all earlier writes, if its conditions hold.
pub(crate) async fn put(
    call: &Call,
    key: OriginKey,
    mut content: Content,
    metadata: &Metadata,
) -> Result<Digests> {
    let OriginKey { origin, name, .. } = &key;
    let length = content.length.ok_or(S3Error::MISSING_LENGTH)?;
    let headers = Vec::from_iter(metadata.iter());
    let id = origin.create_upload(name, &headers).await?;
    let mut staged = None;
    let staging = Staging::of(call).map(|staging| staging.with_parts(&content.in_pool));
    if let Some(staging) = &staging {
        let (stream, copy) = staging.tee(0, length, content.stream);
        content.stream = stream;
        staged = Some(copy);
    }
    let completed = abort_unless_completed(key.clone(), id.clone());
    let part = origin
        .upload_part(name, &id, 1, length, content.stream)
        .await?;
    let digests = content.digests.get()?;
    // Now, because an open write does not last as long as the completion may wait.
    if let Some(staged) = staged {
        staged.commit(&id).await;
    }
    let request = Through::new(call, key).of_overflow(&id);
    let outcome = request.document(completion_document(&[(1, part)])).await?;
    let _ = completed.send(());
    let etag = xml::text(outcome.body(), "ETag").ok_or(S3Error::INTERNAL)?;
    if let Some(staging) = staging {
        staging.fill(vec![(0, id)], etag.clone()).await;
    }
    Ok(Digests { etag, ..digests })
}

/// Aborts the upload `id` if the result is dropped, as it is when the client disconnects.
fn abort_unless_completed(key: OriginKey, id: String) -> oneshot::Sender<()> {
    let (completed, completion) = oneshot::channel();
    task::spawn(async move {
        if completion.await.is_err() {
            key.origin.abort_upload(&key.name, &id).await;
        }
    });
    completed
}
