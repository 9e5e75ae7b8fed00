//! The gateway's part in [write-back](infinicache_wire::write_back): it waits for room before a write,
//! and for the origin after one that the pool cannot keep safe.

use std::time::Duration;

use bytes::Bytes;
use infinicache_host::clock;
use infinicache_http::{Object, Store};
use infinicache_wire::{
    Version,
    write_back::{BacklogReply, BacklogRequest, ORIGIN_ETAG, ThroughReason, UNFLUSHED},
};
use tokio::time;

use crate::{
    call::Call,
    error::{Result, S3Error},
    metadata::{STORAGE_CLASS, TAGGING},
    origin_key::OriginKey,
};

/// The header that makes a write go through, and the metadata for clients that cannot set headers.
const MODE: &str = "x-infinicache-write";
const MODE_METADATA: &str = "x-amz-meta-infinicache-write";

/// The limit on a wait during which the flush makes progress, unless `flush-wait` is longer.
const MAX_WAIT: Duration = Duration::from_secs(900);

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the reason why the request's write of `key` goes through, whatever the backlog's state.
pub(crate) fn through_reason(call: &Call, key: &OriginKey) -> Result<Option<ThroughReason>> {
    let mode = call.header(MODE).or(call.header(MODE_METADATA));
    let is_requested = match mode.map(str::to_ascii_lowercase).as_deref() {
        None | Some("back") => false,
        Some("through") => true,
        Some(_) => {
            return Err(
                S3Error::INVALID_ARGUMENT.because(format!("{MODE} must be through or back"))
            );
        }
    };
    // Only the origin can say whether it accepts these.
    let needs_origin = call
        .request
        .headers
        .iter()
        .any(|(name, value)| match name.as_str() {
            _ if value.is_empty() => false,
            STORAGE_CLASS => value != "STANDARD",
            "x-amz-acl" => value != "private",
            TAGGING | "x-amz-expected-bucket-owner" => true,
            name => name.starts_with("x-amz-server-side-encryption"),
        });
    Ok(if is_requested || needs_origin {
        Some(ThroughReason::Requested)
    } else {
        (!key.origin.is_portable_key(&key.name)).then_some(ThroughReason::Key)
    })
}

/// Repeats `request` until the leader agrees. Returns `false` if it declines.
///
/// # Errors
///
/// [`S3Error::SLOW_DOWN`] once the flush has made no progress for the bucket's `flush-wait`.
pub(crate) async fn wait(store: &Store, key: &Bytes, mut request: BacklogRequest) -> Result<bool> {
    let leader = store.connect().await?;
    let began = clock::now();
    let mut progress = None;
    let mut progressed_at = began;
    loop {
        let pending = match Box::pin(leader.backlog(key, request.clone())).await? {
            BacklogReply::Pending(pending) => pending,
            reply => return Ok(reply == BacklogReply::Ready),
        };
        request = match request {
            BacklogRequest::Bypass(_) => BacklogRequest::BypassAfter(pending.before),
            BacklogRequest::Flush(_) => BacklogRequest::Flush(Some(pending.before)),
            other => other,
        };
        let now = clock::now();
        if progress.replace(pending.progress) != Some(pending.progress) {
            progressed_at = now;
        }
        let timeout = Duration::from_millis(pending.wait_ms);
        if now - progressed_at >= timeout || now - began >= timeout.max(MAX_WAIT) {
            let cause = match &pending.failure {
                _ if !pending.lost.is_empty() => {
                    "an earlier write is lost, and an operator must decide"
                }
                Some(failure) => failure,
                None => "the origin is slow",
            };
            return Err(S3Error::SLOW_DOWN
                .because(format!("Timed out waiting for the bucket's flush: {cause}")));
        }
        time::sleep(((now - began) / 8).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
    }
}

/// Waits until the committed `version` of a stored key may be acknowledged.
pub(crate) async fn until_safe(call: &Call, key: &Bytes, version: Version) -> Result<()> {
    let request = BacklogRequest::Acknowledge(version);
    let is_safe = !call.bucket.writes_back || wait(&call.services.objects, key, request).await?;
    is_safe.then_some(()).ok_or(S3Error::UNAVAILABLE)
}

/// Deletes a stored key, unless it has another version than `version`. Returns whether it did.
pub(crate) async fn delete(call: &Call, key: &Bytes, version: Option<Version>) -> Result<bool> {
    let leader = call.services.objects.leader();
    match Box::pin(leader.backlog(key, BacklogRequest::Delete(version))).await? {
        BacklogReply::Deleted(Some(version)) => until_safe(call, key, version).await.map(|()| true),
        BacklogReply::Deleted(None) => Ok(false),
        _ => Err(S3Error::UNAVAILABLE),
    }
}

pub(crate) fn is_unflushed(object: &Object) -> bool {
    attribute(object, UNFLUSHED).is_some()
}

/// Returns whether `object` has the ETag of its write instead of the origin's.
pub(crate) fn is_written_back(object: &Object) -> bool {
    is_unflushed(object) || attribute(object, ORIGIN_ETAG).is_some()
}

pub(crate) fn attribute<'a>(object: &'a Object, name: &str) -> Option<&'a str> {
    object.located().attributes.as_ref()?.get(name)
}
