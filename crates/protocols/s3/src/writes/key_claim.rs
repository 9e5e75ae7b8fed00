//! Claims a key for as long as a request may change it at the origin.
//!
//! Meanwhile the later changes of the key stay away from the origin, and conditional ones out of the backlog.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, header};
use infinicache_host::{clock, random, task};
use infinicache_http::Store;
use infinicache_wire::{
    Version,
    write_back::{BacklogRequest, CLAIM_RENEWAL, Claim, Continuity, Purpose},
};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time};

use crate::{
    buckets::WriteMode,
    error::{Result, S3Error},
};

/// A claim that is renewed until this is dropped. If the process dies, the leader lets it expire.
pub(crate) struct KeyClaim {
    holder: Arc<Holder>,
    mode: WriteMode,
    is_conditional: bool,
    is_in_doubt: AtomicBool,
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
    /// Claims `stored_key` for a request with `headers`. Without a backlog, the leader learns of that only when
    /// the request asks whether it may begin.
    pub(crate) async fn new(
        store: &Store,
        stored_key: Bytes,
        headers: &HeaderMap,
        mode: WriteMode,
    ) -> Result<Self> {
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
            while clock::within(CLAIM_RENEWAL, &mut released).await.is_none() {
                // The next confirmation reports what a failed one has missed.
                let _ = renewing.confirm().await;
            }
            renewing.release().await;
        });
        if mode == WriteMode::Back {
            holder.confirm().await?;
        }
        Ok(Self {
            holder,
            mode,
            is_in_doubt: AtomicBool::new(false),
            is_conditional: headers.contains_key(header::IF_MATCH)
                || headers.contains_key(header::IF_NONE_MATCH),
            _release,
        })
    }

    pub(crate) fn id(&self) -> u64 {
        self.holder.claim.id
    }

    /// Keeps the claim for `settle_time`, because its request may still arrive.
    pub(crate) fn keep_in_doubt(self: Arc<Self>, settle_time: Duration) {
        self.is_in_doubt.store(true, Relaxed);
        task::spawn(async move {
            time::sleep(settle_time).await;
            drop(self);
        });
    }

    /// Ends the claim before the client's next request can arrive, which a drop does not ensure, unless it
    /// is in doubt. The cached object must already be invalidated.
    ///
    /// # Errors
    ///
    /// Fails if the origin `has_accepted` the request, but the client must not be told so: a conditional
    /// write in the backlog may have missed it.
    pub(crate) async fn end(&self, has_accepted: bool) -> Result<()> {
        if self.is_in_doubt.load(Relaxed) {
            return Ok(());
        }
        let mut continuity = Continuity::Unbroken;
        if has_accepted && self.mode == WriteMode::Back {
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
