//! Confirms the [claims](crate::backlog::bypasses) of writes that go through.
//!
//! A claim is only in the leader's memory. It lapses if the leader changes or a renewal is late, and a
//! conditional write of its key may then enter the backlog. So the gateway asks for a last confirmation
//! after the origin has accepted its write, and fails that write if another may have overtaken it.

use std::time::Duration;

use bytes::Bytes;
use infinicache_host::{clock, fail_point};
use infinicache_wire::{
    Version,
    write_back::{BacklogReply, CLAIM_LIFETIME, Continuity, Hold},
};

use crate::status::Inquiry;

impl Inquiry<'_> {
    /// Makes or renews the claim `id`, which was last confirmed at the version `confirmed`.
    pub(crate) async fn hold(&self, id: u64, confirmed: Option<Version>) -> BacklogReply {
        let since = self.cache.objects.next_version();
        let bypasses = &self.backlog.bypasses;
        let held_since = bypasses.lock().insert(self.key, id, since, clock::now());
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
