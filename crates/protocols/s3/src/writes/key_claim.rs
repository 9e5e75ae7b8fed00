//! Keeps conditional writes of a key out of the backlog while a request changes it at the origin.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, header};
use infinicache_host::{clock, random, task};
use infinicache_http::Store;
use infinicache_wire::{
    Version,
    write_back::{BacklogRequest, CLAIM_LIFETIME, Claim, Continuity, Purpose},
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::{Result, S3Error};

/// A claim that is renewed until this is dropped. If the process dies, the leader lets it expire.
pub(crate) struct KeyClaim {
    holder: Arc<Holder>,
    is_conditional: bool,
    _release: oneshot::Sender<()>,
}

struct Holder {
    store: Store,
    stored_key: Bytes,
    claim: Claim,
    /// The version of the last confirmation, and the worst that any has reported.
    confirmed: Mutex<(Option<Version>, Continuity)>,
}

impl KeyClaim {
    /// Tells the leader that a request with `headers` is about to change `stored_key` at the origin.
    pub(crate) async fn new(store: &Store, stored_key: Bytes, headers: &HeaderMap) -> Result<Self> {
        let holder = Arc::new(Holder {
            store: store.clone(),
            stored_key,
            claim: Claim {
                id: random::u64().map_err(|_| S3Error::INTERNAL)?,
                size: 0,
                purpose: Purpose::Through,
            },
            confirmed: Mutex::default(),
        });
        let (_release, mut released) = oneshot::channel();
        let renewing = holder.clone();
        task::spawn(async move {
            while clock::within(CLAIM_LIFETIME / 3, &mut released)
                .await
                .is_none()
            {
                // The next confirmation reports what a failed one has missed.
                let _ = renewing.confirm().await;
            }
            renewing.release().await;
        });
        holder.confirm().await?;
        Ok(Self {
            holder,
            is_conditional: headers.contains_key(header::IF_MATCH)
                || headers.contains_key(header::IF_NONE_MATCH),
            _release,
        })
    }

    /// Ends the claim before the client's next request can arrive, which a drop does not ensure. The
    /// cached object must already be invalidated.
    ///
    /// # Errors
    ///
    /// Fails if the origin `has_accepted` the request, but the client must not be told so: a conditional
    /// write in the backlog may have missed it.
    pub(crate) async fn end(&self, has_accepted: bool) -> Result<()> {
        let mut continuity = Continuity::Unbroken;
        if has_accepted {
            if self.holder.confirm().await.is_err() {
                continuity = Continuity::Unknown;
            }
            continuity = continuity.max(self.holder.confirmed.lock().1);
        }
        self.holder.release().await;
        match continuity {
            Continuity::Unbroken => Ok(()),
            // A long upload must outlast an outage of the cache.
            Continuity::Unknown if !self.is_conditional => Ok(()),
            _ => Err(S3Error::UNAVAILABLE
                .because("Another write of the key may have overtaken this one")),
        }
    }
}

impl Holder {
    async fn confirm(&self) -> Result<()> {
        let leader = self.store.connect().await?;
        let since = self.confirmed.lock().0;
        if let Some(hold) = Box::pin(leader.hold_key(&self.stored_key, self.claim, since)).await? {
            let mut confirmed = self.confirmed.lock();
            *confirmed = (
                confirmed.0.max(Some(hold.since)),
                confirmed.1.max(hold.continuity),
            );
        }
        Ok(())
    }

    async fn release(&self) {
        let request = BacklogRequest::Release(self.claim);
        let _ = self.store.leader().backlog(&self.stored_key, request).await;
    }
}
