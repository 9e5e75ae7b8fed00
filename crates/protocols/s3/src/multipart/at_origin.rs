//! Starts, completes and aborts the gateway's own uploads at an S3 origin.

use futures_util::{FutureExt, TryFutureExt};
use infinicache_host::task;
use infinicache_origin::{completion_document, multipart_etag, xml};
use tokio::sync::oneshot;

use crate::{
    call::Call,
    error::{Result, S3Error},
    metadata::Metadata,
    writes::{origin_key::OriginKey, origin_retries::with_retries, through::Through},
};

/// Starts an upload of an object with `headers`, and returns its ID.
pub(crate) async fn create(key: &OriginKey, headers: &Metadata) -> Result<String> {
    let headers = Vec::from_iter(headers.iter());
    with_retries(|| {
        key.origin
            .create_upload(&key.name, &headers)
            .err_into()
            .boxed()
    })
    .await
}

/// Completes the upload `id` after all earlier writes, if the request's conditions hold. Returns its ETag.
pub(crate) async fn complete(
    call: &Call,
    key: &OriginKey,
    id: &str,
    parts: &[(u16, String)],
) -> Result<String> {
    let document = completion_document(parts);
    let send = || {
        Through::new(call, key.clone())
            .of_overflow(id)
            .document(document.clone())
    };
    let error = match with_retries(send).await {
        Ok(outcome) => return xml::text(outcome.body(), "ETag").ok_or(S3Error::INTERNAL),
        Err(error) => error,
    };
    // An earlier completion, whose response was lost, may have ended the upload.
    if error.code == S3Error::NO_SUCH_UPLOAD.code
        && let Ok(info) = key.origin.stat(&key.name).await
        && let Some(etag) = info.etag
        && multipart_etag(parts).as_deref() == Some(etag.trim_matches('"'))
    {
        Box::pin(call.services.objects.leader().invalidate(&key.stored_key)).await?;
        return Ok(etag);
    }
    Err(error)
}

/// Aborts the upload `id` if the result is dropped, as it is when the client disconnects.
pub(crate) fn abort_unless_completed(key: OriginKey, id: String) -> oneshot::Sender<()> {
    let (completed, completion) = oneshot::channel();
    task::spawn(async move {
        if completion.await.is_err() {
            key.origin.abort_upload(&key.name, &id).await;
        }
    });
    completed
}
