//! Holds a write's room in a backlog, or its place among the writers that wait for room.

use infinicache_host::{clock, random, task};
use infinicache_http::Store;
use infinicache_wire::write_back::{BacklogReply, BacklogRequest, CLAIM_LIFETIME, Claim, Purpose};
use tokio::sync::oneshot;

use crate::{
    call::Call,
    error::{Result, S3Error},
    writes::{
        origin_key::OriginKey,
        write_back::{Sender, Waiter},
    },
};

/// A claim that is renewed until this is dropped. If the process dies, the leader lets it expire.
pub(crate) struct Reservation {
    pub(crate) key: OriginKey,
    claim: Claim,
    _release: oneshot::Sender<()>,
}

impl Reservation {
    /// Returns a reservation that has no room yet. It already keeps the upload of `purpose` active.
    pub(crate) fn new(store: &Store, key: OriginKey, size: u64, purpose: Purpose) -> Result<Self> {
        let id = random::u64().map_err(|_| S3Error::INTERNAL)?;
        let claim = Claim { id, size, purpose };
        let (_release, mut released) = oneshot::channel();
        let store = store.clone();
        let stored_key = key.stored_key.clone();
        task::spawn(async move {
            // Errors are harmless: a claim expires, and the commit checks the bound again.
            let send = |request| store.leader().backlog(&stored_key, request);
            while clock::within(CLAIM_LIFETIME / 3, &mut released)
                .await
                .is_none()
            {
                let _ = send(BacklogRequest::Renew(claim)).await;
            }
            let _ = send(BacklogRequest::Release(claim)).await;
        });
        Ok(Self {
            key,
            claim,
            _release,
        })
    }

    /// Waits for the room. Returns `false` if the write should go to the origin instead.
    ///
    /// # Errors
    ///
    /// [`S3Error::SLOW_DOWN`] once the flush has made no progress for the bucket's `flush-wait`.
    pub(crate) async fn acquire(&self, call: &Call, sender: Sender) -> Result<bool> {
        let leader = call.services.objects.connect().await?;
        let mut wait = Waiter::of(call).begin();
        loop {
            let pending = match leader
                .reserve_backlog(&self.key.stored_key, self.claim)
                .await?
            {
                BacklogReply::Pending(pending) => pending,
                reply => return Ok(reply == BacklogReply::Ready),
            };
            if wait.should_go_through(&pending, sender) {
                return Ok(false);
            }
            wait.pause(&pending).await?;
        }
    }
}
