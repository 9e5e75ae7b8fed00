//! Decides which reads get a [key lease](infinicache_wire::key_lease), and counts the reads under one.

use std::{sync::Arc, time::Duration};

use infinicache_host::{boxed, failpoint::fail_point};
use infinicache_objects::{KEY_LEASE_TIME, KeyLeases, LeaseRequest, ObjectRef};
use infinicache_read_through::Counting;
use infinicache_wire::key_lease::{Grant, LeasedReads, Renewal, Renewed};

use super::Keyspace;

/// The age below which a value is not leased, so that a key's writers rarely wait if it changes often.
const MIN_AGE: Duration = Duration::from_millis(100);

impl Keyspace {
    /// Returns the key leases of all databases.
    pub fn key_leases(&self) -> &KeyLeases {
        self.objects.key_leases()
    }

    /// Makes the next [reference](Self::reference) for this client's front ask for a lease.
    pub fn request_key_lease(&self, request: Option<LeaseRequest>) {
        if let Some(resources) = &self.front_resources {
            resources.lock().lease_request = request;
        }
    }

    /// Answers `IC.LEASE`. Returns `None` if the holder has no session afterwards.
    #[boxed]
    pub async fn renew_key_leases(&self, renewal: &Renewal) -> Option<Renewed> {
        for (reads, counting) in [
            (&renewal.reads, Counting::AtLookup),
            (&renewal.reported_reads, Counting::OnDelivery),
        ] {
            for LeasedReads(id, range, count) in reads {
                if let Some(key) = self.key_leases().key(renewal.holder, *id) {
                    let read_through = &self.features.read_through;
                    read_through.count_leased_reads(&key, range, (*count).into(), counting);
                }
                tokio::task::consume_budget().await;
            }
        }
        let limit = || {
            if fail_point("key_leases_end_with_the_leaders") {
                return Duration::MAX;
            }
            self.features.nodes.lease().remaining()
        };
        let new_id = || self.objects.next_version();
        self.key_leases().renew(renewal, new_id, limit).await
    }

    /// Grants a lease on the key of `found`, if that is its current value and will be for a while.
    pub(super) fn grant_key_lease(
        &self,
        request: LeaseRequest,
        found: &ObjectRef,
    ) -> Option<Grant> {
        let key = found.key();
        if self.objects.age(&found.0) < MIN_AGE {
            return None;
        }
        let grant = self.key_leases().grant(request, key)?;
        // In this order: a change that locks the key after this check finds the lease, and one that
        // has unlocked it before shows in the catalog.
        let is_changing =
            self.objects.is_locked(key) && !fail_point("no_key_lease_during_a_change");
        // No lease ends when an entry is flushed.
        let is_written_back =
            found.is_internal() || self.features.write_back.unflushed(key).is_some();
        if is_changing || is_written_back || !Arc::ptr_eq(&self.objects.peek(key)?.0, &found.0) {
            return None;
        }
        // Half, because the pool's clock can jump ahead.
        let half_ttl =
            |at: u64| Duration::from_millis(at.saturating_sub(self.objects.now_ms()) / 2);
        let limits = [
            found.valid_until().map(half_ttl),
            self.features.read_through.until_due(found),
        ];
        let valid = limits.into_iter().flatten().fold(KEY_LEASE_TIME, Ord::min);
        let valid_ms = valid.as_millis() as u32;
        (valid_ms > 0).then_some(Grant { valid_ms, ..grant })
    }
}
