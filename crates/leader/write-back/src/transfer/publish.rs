//! Sends the request that makes an entry visible at the origin.

use std::io;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use infinicache_host::fail_point;
use infinicache_origin::{OriginError, Publication, UploadError, WriteCondition};

use super::{
    conditions::{Current, Form, Usage},
    confirm::Unconfirmed,
    content::Request,
    sources::COPY_RETRIES,
    state::{RETRY, Target, Transfer, clear_failure},
};

impl Transfer {
    /// Waits for the entry's turn, makes it visible, and returns its ETag at the origin.
    ///
    /// The request is conditional on the version that it replaces. If it arrives after the next leader
    /// has moved on, it therefore fails.
    pub(super) async fn publish(
        &self,
        target: &Target<'_>,
        request: Request<'_>,
        unconfirmed: &mut Unconfirmed,
    ) -> Result<String, UploadError> {
        let follows_claim = || {
            self.cache.follows_claim(&self.key.owner, self.key.version)
                && !fail_point("flush_waits_for_claims")
        };
        // Until then, an earlier request may still change what the lookup finds.
        self.backlog
            .until(|queue| {
                queue.is_first_of_object(&self.key)
                    && !queue.is_in_doubt(&self.key.owner)
                    && !follows_claim()
            })
            .await;
        let mut current = self.look_up(target).await?;
        if !self.backlog.queue().may_publish(&self.key) {
            // Everything so far has worked, so it is held and not failing.
            self.update(clear_failure);
        }
        self.backlog
            .until(|queue| queue.may_publish(&self.key))
            .await;

        let is_copy = matches!(request.publication, Publication::Copy(..));
        let mut fallback = None;
        let mut backoff = RETRY;
        if let Some(etag) = self
            .confirm(target, &request, &current, unconfirmed)
            .boxed()
            .await?
        {
            return Ok(etag);
        }
        loop {
            let usage = Usage::of(request.publication, &current);
            let form = fallback.unwrap_or_else(|| self.forms.get(usage));
            let condition = current.condition(form);
            let error = match self.send(target, &request, condition.clone()).await {
                Ok(etag) => {
                    if fallback.is_some() {
                        self.forms.remember(usage, form);
                    }
                    return Ok(etag);
                }
                Err(error) => error,
            };
            unconfirmed.record(&error, &current);
            self.update(|entry| entry.is_in_doubt = unconfirmed.may_still_arrive(target.origin));
            if error.may_have_applied() {
                // The lookup takes long if the origin is down.
                self.record_failure(&error);
            }
            if !unconfirmed.is_empty() || matches!(error, UploadError::Conflict) {
                current = self.look_up(target).await?;
                if let Some(etag) = self
                    .confirm(target, &request, &current, unconfirmed)
                    .boxed()
                    .await?
                {
                    return Ok(etag);
                }
            }

            let is_conditional = condition != WriteCondition::Always;
            let holds = is_conditional && current.condition(form) == condition;
            match error {
                UploadError::Rejected(_) if is_conditional => fallback = Some(Form::Omitted),
                UploadError::Conflict if holds && form == Form::Standard => {
                    fallback = Some(Form::Unquoted);
                }
                // It is the source that has changed.
                UploadError::Conflict if is_copy && (holds || !is_conditional) => {
                    return Err(error);
                }
                UploadError::Conflict if holds => {
                    backoff.sleep().await;
                    if backoff.failures() > 1 {
                        fallback = Some(Form::Omitted);
                    }
                }
                UploadError::Contended(_) if backoff.failures() > 0 => return Err(error),
                _ if is_copy && backoff.failures() >= COPY_RETRIES => return Err(error),
                _ => self.back_off(error, &mut backoff).await?,
            }
        }
    }

    /// Sends one request. Its last bytes leave only under the lease.
    async fn send(
        &self,
        Target { origin, name, .. }: &Target<'_>,
        request: &Request<'_>,
        condition: WriteCondition,
    ) -> Result<String, UploadError> {
        let cache = self.cache.clone();
        let lease = stream::once(async move {
            cache
                .objects
                .confirm_lease()
                .await
                .map_err(io::Error::other)?;
            Ok(Bytes::new())
        });
        let body = self.body(&request.content)?.chain(lease).boxed();
        // The entry may be given up while the request is on its way.
        self.update(|entry| entry.is_in_doubt = true);
        origin
            .publish(name, request.publication, condition, body)
            .boxed()
            .await
    }

    async fn look_up(
        &self,
        Target { origin, name, .. }: &Target<'_>,
    ) -> Result<Current, UploadError> {
        // No request follows for a delete of a missing object, so that would hide a missing bucket.
        let found = if self.key.is_delete {
            origin.stat(name).await
        } else {
            origin.stat_before_write(name).await
        };
        match found {
            Ok(info) => Ok(Current::Present(info.into())),
            Err(OriginError::NotFound) => Ok(Current::Absent),
            Err(error) if error.is_transient() => Err(UploadError::Refused(error)),
            Err(_) => Ok(Current::Unknown),
        }
    }
}
