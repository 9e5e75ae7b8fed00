//! The gateway's part in [write-back](infinicache_wire::write_back): it waits for room before a write,
//! and for the origin after one that the pool cannot keep safe.

use std::time::{Duration, Instant};

use bytes::Bytes;
use infinicache_host::clock;
use infinicache_http::{Heartbeat, Object, Response, Store};
use infinicache_wire::{
    Version, s3_direct,
    write_back::{
        BacklogReply, BacklogRequest, ORDER_HEADER, ORIGIN_ETAG, OrderedBypass, Pending,
        ThroughReason, UNFLUSHED, UNNAMED_LOSS, UNORDERED,
    },
};
use tokio::time;

use crate::{
    buckets::WriteMode,
    call::Call,
    direct,
    error::{Result, S3Error},
    metadata::{Metadata, STORAGE_CLASS, TAGGING},
    route::COPY_SOURCE,
    writes::origin_key::OriginKey,
};

/// The header that makes a write go through, and the metadata for clients that cannot set headers.
const MODE: &str = "x-infinicache-write";
const MODE_METADATA: &str = "x-amz-meta-infinicache-write";

/// How long a body is left unread. Some clients give up if they cannot send for 30 seconds.
const MAX_UNREAD: Duration = Duration::from_secs(20);

/// The size up to which a body fits in the buffers of its connection, so that it can stay unread.
const BUFFERED_BYTES: u64 = 64 << 10;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the reason why the request's write of `key` goes through, whatever the backlog's state.
pub(crate) fn through_reason(call: &Call, key: &OriginKey) -> Result<Option<ThroughReason>> {
    if call.header(ORDER_HEADER).is_some() && order(call) != UNORDERED {
        return Err(S3Error::INVALID_ARGUMENT.because(format!("{ORDER_HEADER} must be any")));
    }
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
    let may_be_refused =
        Metadata::of(&call.request.headers).is_ok_and(|metadata| metadata.may_be_refused_by(key));
    Ok(if is_requested || needs_origin || may_be_refused {
        Some(ThroughReason::Requested)
    } else {
        (!key.origin.is_portable_key(&key.name)).then_some(ThroughReason::Key)
    })
}

/// Returns the value of [`UNFLUSHED`] for the request's change.
pub(crate) fn order(call: &Call) -> &'static str {
    if call
        .header(ORDER_HEADER)
        .is_some_and(|order| order.eq_ignore_ascii_case("any"))
    {
        UNORDERED
    } else {
        ""
    }
}

/// What the client of a write does while that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// It waits for the response, so interim responses or spaces keep it from timing out.
    Listening,
    /// It tries to send the body, and times out unless that is read.
    Blocked,
}

impl Sender {
    /// Returns the state of the client whose request writes `size` bytes.
    pub(crate) fn of(call: &Call, size: u64) -> Self {
        let has_body = call.header(COPY_SOURCE).is_none() && !direct::is_requested(call);
        if has_body && size > BUFFERED_BYTES {
            Self::Blocked
        } else {
            Self::Listening
        }
    }
}

/// Waits for a backlog on behalf of a request, and keeps its client from timing out.
#[derive(Clone)]
pub(crate) struct Waiter {
    store: Store,
    heartbeat: Option<Heartbeat>,
}

impl Waiter {
    pub(crate) fn of(call: &Call) -> Self {
        Self {
            store: call.services.objects.clone(),
            heartbeat: call.request.extensions.get().cloned(),
        }
    }

    /// Sends interim responses from now on, if the client can take them.
    pub(crate) fn keep_alive(&self) {
        self.heartbeat.iter().for_each(Heartbeat::start);
    }

    pub(crate) fn begin(&self) -> Wait {
        Wait {
            heartbeat: self.heartbeat.clone(),
            began: clock::now(),
            progress: None,
            progressed_at: None,
        }
    }

    /// Repeats `request` until the leader agrees. Returns `false` if it declines.
    ///
    /// # Errors
    ///
    /// See [`Wait::pause`].
    pub(crate) async fn wait(&self, key: &Bytes, mut request: BacklogRequest) -> Result<bool> {
        let leader = self.store.connect().await?;
        let mut wait = self.begin();
        loop {
            let reply = match request {
                BacklogRequest::BypassInOrder(bypass) => {
                    leader.bypass_in_order(key, bypass).await?
                }
                _ => leader.backlog(key, request.clone()).await?,
            };
            let pending = match reply {
                BacklogReply::Pending(pending) => pending,
                reply => return Ok(reply == BacklogReply::Ready),
            };
            request = match request {
                BacklogRequest::Bypass(_) => BacklogRequest::BypassAfter(pending.before),
                BacklogRequest::BypassInOrder(bypass) => {
                    BacklogRequest::BypassInOrder(OrderedBypass {
                        before: Some(pending.before),
                        ..bypass
                    })
                }
                BacklogRequest::Flush(_) => BacklogRequest::Flush(Some(pending.before)),
                other => other,
            };
            wait.pause(&pending).await?;
        }
    }
}

/// One wait for a flush. Its total time has no limit, because only earlier writes are ahead of it.
pub(crate) struct Wait {
    heartbeat: Option<Heartbeat>,
    began: Instant,
    progress: Option<u64>,
    progressed_at: Option<Instant>,
}

impl Wait {
    /// Returns whether a write should stop waiting for room, and go to the origin.
    pub(crate) fn should_go_through(&self, pending: &Pending, sender: Sender) -> bool {
        let limit = MAX_UNREAD.min(Duration::from_millis(pending.wait_ms) / 3 * 2);
        // Without entries, slow writers have the room, and no flush will free any.
        let is_futile = pending.objects == 0;
        let origin_works = self.progressed_at.is_some() && pending.lost.is_empty();
        clock::now() - self.began >= limit
            && (is_futile || sender == Sender::Blocked && origin_works)
    }

    /// Sleeps until the leader should be asked again.
    ///
    /// # Errors
    ///
    /// [`S3Error::SLOW_DOWN`] once the flush has made no progress for the bucket's `flush-wait`.
    pub(crate) async fn pause(&mut self, pending: &Pending) -> Result<()> {
        self.heartbeat.iter().for_each(Heartbeat::start);
        let now = clock::now();
        let previous = self.progress.replace(pending.progress);
        if previous.is_some_and(|previous| previous != pending.progress) {
            self.progressed_at = Some(now);
        }
        if now - self.progressed_at.unwrap_or(self.began) >= Duration::from_millis(pending.wait_ms)
        {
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
        time::sleep(((now - self.began) / 8).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        Ok(())
    }
}

/// Returns whether the request's bucket has unflushed writes.
pub(crate) async fn has_backlog(call: &Call) -> Result<bool> {
    if call.bucket.mode != WriteMode::Back {
        return Ok(false);
    }
    let leader = call.services.objects.connect().await?;
    let bucket = call.bucket.stored_key("");
    let reply = leader.backlog(&bucket, BacklogRequest::Flush(None)).await?;
    Ok(matches!(reply, BacklogReply::Pending(_)))
}

/// Answers a request for the writes that have not reached the bucket's origin.
pub(crate) async fn unflushed(call: Call) -> Result<Response> {
    let query = &call.target.query;
    let before = query.get("before").map(str::parse).transpose();
    let before =
        before.map_err(|_| S3Error::INVALID_ARGUMENT.because("before must be a version"))?;
    let prefix = call
        .bucket
        .stored_key(query.get("prefix").unwrap_or_default());
    let leader = call.services.objects.connect().await?;
    // Whatever this gateway's mode is, the leader may have a backlog from an earlier one.
    let pending = match (
        leader
            .backlog(&prefix, BacklogRequest::Flush(before))
            .await?,
        call.bucket.mode,
    ) {
        (BacklogReply::Pending(pending), _) => Some(pending),
        (BacklogReply::UnnamedLoss, _) => {
            return Err(S3Error::INVALID_REQUEST.because(UNNAMED_LOSS));
        }
        (_, WriteMode::CacheOnly) => {
            return Err(S3Error::INVALID_REQUEST.because("The bucket does not write to an origin"));
        }
        (BacklogReply::Ready, _) | (_, WriteMode::Through) => None,
        _ => return Err(S3Error::UNAVAILABLE),
    };
    Ok(Response::new(s3_direct::encode(&pending).into()))
}

/// Waits until the committed `version` of a stored key may be acknowledged.
pub(crate) async fn until_safe(call: &Call, key: &Bytes, version: Version) -> Result<()> {
    let request = BacklogRequest::Acknowledge(version);
    let is_safe =
        call.bucket.mode != WriteMode::Back || Waiter::of(call).wait(key, request).await?;
    is_safe.then_some(()).ok_or(S3Error::UNAVAILABLE)
}

/// Deletes a stored key, unless it has another version than `version`. Returns whether it did.
pub(crate) async fn delete(call: &Call, key: &Bytes, version: Option<Version>) -> Result<bool> {
    let leader = call.services.objects.leader();
    let reply = match order(call) {
        UNORDERED => Box::pin(leader.delete_unordered(key, version)).await?,
        _ => leader.backlog(key, BacklogRequest::Delete(version)).await?,
    };
    match reply {
        BacklogReply::Deleted(Some(version)) => until_safe(call, key, version).await.map(|()| true),
        BacklogReply::Deleted(None) => Ok(false),
        _ => Err(S3Error::UNAVAILABLE),
    }
}

/// Waits until the unflushed delete of a stored key may be acknowledged. Returns `false` if there is none.
pub(crate) async fn until_deleted(call: &Call, key: &Bytes) -> Result<bool> {
    // No object has this version.
    delete(call, key, Some(Version::default())).await
}

pub(crate) fn is_unflushed(object: &Object) -> bool {
    object.attribute(UNFLUSHED).is_some()
}

/// Returns whether `object` has the ETag of its write instead of the origin's.
pub(crate) fn is_written_back(object: &Object) -> bool {
    is_unflushed(object) || object.attribute(ORIGIN_ETAG).is_some()
}
