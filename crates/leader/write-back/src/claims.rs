//! Orders, records and confirms the [claims](crate::backlog::bypasses) of writes that go through.
//!
//! The later changes of a key wait for a claim, which its gateway keeps for as long as its request may reach the
//! origin. If the gateway falls silent, the leader waits that long itself. The nodes have a record of the claim,
//! because the gateway may die with the leader.
//!
//! A claim also keeps conditional writes of its key out of the backlog, but that lapses if the leader
//! changes or a renewal is late. So the gateway asks for a last confirmation
//! after the origin has accepted its write, and fails that write if another may have overtaken it.

use std::time::Duration;

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::{boxed, clock, fail_point, task};
use infinicache_wire::{
    Version,
    write_back::{
        BacklogReply, CLAIM_LIFETIME, CLAIM_RENEWAL, Continuity, Hold, OrderedBypass, Pending,
        WriteBackOptions,
    },
};
use parking_lot::MutexGuard;
use tokio::time;
use tracing::debug;

use crate::{
    backlog::bypasses::Bypasses,
    keys::claim_key,
    status::Inquiry,
    store::{Head, is_pool_stopping},
    write_back::WriteBack,
};

/// How long a write waits for the record of its claim. It outlasts the removal of a slow node.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between searches for the claims of silent gateways.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Ends each claim whose gateway has been silent for so long that no request can still arrive. Never returns.
pub(crate) async fn expire(cache: &WriteBack) {
    let lifetime = |key: &[u8]| {
        if fail_point("silent_claims_settle") {
            return CLAIM_LIFETIME;
        }
        // The gateway may have sent its request just before its next renewal was due.
        CLAIM_LIFETIME.max(CLAIM_RENEWAL + cache.settle_time(key))
    };
    loop {
        time::sleep(EXPIRY_INTERVAL).await;
        let expired = cache.bypasses().expired(clock::now(), lifetime);
        for (key, id) in expired {
            cache.end_claim(&key, id).await;
        }
    }
}

impl WriteBack {
    /// Locks the claims of all buckets.
    pub(crate) fn bypasses(&self) -> MutexGuard<'_, Bypasses> {
        self.shared.backlogs.bypasses.lock()
    }

    /// Returns whether a change at the origin would follow the earlier entries of its bucket, and the earlier claims on `key`.
    #[boxed]
    pub(crate) async fn bypass_in_order(
        &self,
        key: &[u8],
        bypass: OrderedBypass,
    ) -> Result<BacklogReply, Error> {
        let before = bypass.before.unwrap_or_else(|| self.objects.next_version());
        // The claim waits only for what precedes `before`, and only what follows waits for it, so there is no cycle.
        self.renew_claim(key, bypass.id);
        self.bypasses().place(key, bypass.id, before);
        let mut reply = BacklogReply::Declined;
        if let Some(backlog) = &self.shared.backlogs.of(key) {
            if bypass.before.is_none() {
                self.shared
                    .metrics
                    .count_write(&backlog.bucket, Some(bypass.reason));
            }
            reply = Inquiry {
                cache: self,
                backlog,
                key,
            }
            .bypass(before);
        }
        let has_backlog = matches!(reply, BacklogReply::Pending(_));
        if !has_backlog && self.follows_claim(key, before) && !fail_point("bypass_waits_for_claims")
        {
            reply = BacklogReply::Pending(Pending {
                before,
                // This wait ends by itself, so the writer should not time out during it.
                progress: self.objects.now_ms(),
                wait_ms: WriteBackOptions::default().flush_wait.as_millis() as u64,
                ..Pending::default()
            });
        } else if !has_backlog && !fail_point("claims_are_recorded") {
            // Writes go through when the pool fails, so they cannot depend on the record.
            let is_recorded = self.record_claim(key, bypass.id).await;
            if !is_recorded {
                let key = String::from_utf8_lossy(key);
                debug!(event = "claim_unrecorded", %key, "a write goes through without a record on the nodes");
            }
        }
        // A newer leader may have more claims.
        self.objects.confirm_lease().await.map(|()| reply)
    }

    /// Returns whether the change of `key` with `version` has to wait for a claim.
    pub(crate) fn follows_claim(&self, key: &[u8], version: Version) -> bool {
        self.bypasses().has_before(key, version)
    }

    /// Returns how long an unanswered request to the origin of a stored key or prefix may still take effect.
    pub(crate) fn settle_time(&self, key: &[u8]) -> Duration {
        let source = self.shared.sources.of(key);
        source.map_or(Duration::ZERO, |(source, _)| source.origin().settle_time())
    }

    /// Makes or renews the claim `id`.
    pub(crate) fn renew_claim(&self, key: &[u8], id: u64) {
        let version = self.objects.next_version();
        self.bypasses().insert(key, id, version, clock::now());
    }

    /// Lets the changes that follow the claim `id` begin, and deletes its record in the background.
    pub(crate) async fn end_claim(&self, key: &[u8], id: u64) {
        if !self.bypasses().end(key, id) {
            return;
        }
        if let Some(backlog) = self.shared.backlogs.of(key) {
            backlog.change(|_| ());
        }
        // An event loop polls this future once, and must not get the task.
        tokio::task::yield_now().await;
        let cache = self.without_locks();
        let key = key.to_vec();
        task::spawn(async move {
            // Otherwise the claim expires, which repeats this.
            if Box::pin(cache.objects.delete(&claim_key(&key, id)))
                .await
                .is_ok()
            {
                cache.bypasses().remove(&key, id);
            }
        });
    }

    /// Stores the record of the claim `id`, and returns whether the nodes have it. Wakes no sleeping pool.
    async fn record_claim(&self, key: &[u8], id: u64) -> bool {
        if self.shared.nodes.members().all().is_empty()
            || is_pool_stopping(self)
            || self.writable_origin(key).is_none()
        {
            return false;
        }
        // An event loop polls this future once, and must not get the task.
        tokio::task::yield_now().await;
        let cache = self.without_locks();
        let key = key.to_vec();
        let storing = task::spawn(async move {
            let record = claim_key(&key, id);
            // The lock orders this before the record's deletion, also after the timeout.
            let held = cache.lock(std::slice::from_ref(&record)).await;
            // The write does not depend on the record, so no other client should lose a value for it.
            let held = held.with(held.objects.sparing());
            let is_placed = cache.bypasses().is_placed(&key, id);
            is_placed && Head::default().store(&held, &record).await.is_ok()
        });
        matches!(clock::within(RECORD_TIMEOUT, storing).await, Some(Ok(true)))
    }
}

impl Inquiry<'_> {
    /// Makes or renews the claim `id`, which was last confirmed at the version `confirmed`.
    pub(crate) async fn hold(&self, id: u64, confirmed: Option<Version>) -> BacklogReply {
        let since = self.cache.objects.next_version();
        let held_since = self
            .cache
            .bypasses()
            .insert(self.key, id, since, clock::now());
        let mut continuity = Continuity::Unbroken;
        if confirmed.is_none_or(|confirmed| confirmed < held_since) {
            // A commit that has already evaluated its condition must be in the queue first.
            drop(self.cache.lock(&[Bytes::copy_from_slice(self.key)]).await);
            if let Some(confirmed) = confirmed
                && !fail_point("lapsed_claims_are_checked")
            {
                continuity = self.continuity_since(confirmed);
            }
        }
        BacklogReply::Held(Hold { since, continuity })
    }

    fn continuity_since(&self, confirmed: Version) -> Continuity {
        let has_missed_writes =
            confirmed.epoch != self.cache.objects.epoch() && !self.took_over(confirmed);
        match self.backlog.queue().has_entry_since(self.key, confirmed) {
            Some(true) => Continuity::Overtaken,
            Some(false) if !has_missed_writes => Continuity::Unbroken,
            _ => Continuity::Unknown,
        }
    }

    /// Returns whether this leader directly follows the one that `confirmed` a claim, and that one had the
    /// claim until its end.
    fn took_over(&self, confirmed: Version) -> bool {
        // A counter is the pool's time in microseconds, which a new leader continues.
        let now = Duration::from_millis(self.cache.objects.now_ms());
        self.cache.shared.nodes.previous_epoch() == Some(confirmed.epoch)
            && now < Duration::from_micros(confirmed.counter) + CLAIM_LIFETIME
    }
}
