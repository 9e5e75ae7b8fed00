//! The leader's right to serve requests, which can be checked without a lock.
//!
//! It uses a clock that keeps running while the machine is suspended, so that a proxy that resumes
//! hours later does not mistake its lease for a valid one.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use infinicache_host::{clock, fail_point};
use infinicache_membership::leader_lease::LeaseStatus;
use tracing::warn;

/// The expiry time of a lease that is not required.
const NO_LEASE_NEEDED: u64 = u64::MAX;
/// The expiry time of a lease that has not been granted.
const NOT_GRANTED: u64 = 0;

/// How long the remaining members or the witness may take to grant the lease after a member has left.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(5);

/// The leader's right to serve requests. Every request checks it.
#[derive(Debug)]
pub struct ServingLease {
    /// The expiry of the members' lease, in milliseconds after `created_at`.
    valid_until: AtomicU64,
    /// The time of the last tick, in milliseconds after `created_at`.
    last_tick: AtomicU64,
    /// The expiry of the witness's lease, in milliseconds after `created_at`. It applies only while
    /// there are no members.
    witnessed_until: AtomicU64,
    /// The end of the transition after the last departure, in milliseconds after `created_at`.
    transition_until: AtomicU64,
    /// True if a node follows a newer leader.
    fenced: AtomicBool,
    /// True if this leader has resigned.
    resigned: AtomicBool,
    length: Duration,
    created_at: Instant,
}

impl ServingLease {
    /// Creates the lease of a pool without members. A member's reply extends it by `length`. With a
    /// `witness`, the proxy may not serve requests until that has confirmed it as the leader.
    pub(crate) fn new(length: Duration, witness: bool) -> Self {
        Self {
            valid_until: AtomicU64::new(NO_LEASE_NEEDED),
            last_tick: AtomicU64::new(0),
            witnessed_until: AtomicU64::new(if witness {
                NOT_GRANTED
            } else {
                NO_LEASE_NEEDED
            }),
            transition_until: AtomicU64::new(0),
            fenced: AtomicBool::new(false),
            resigned: AtomicBool::new(false),
            length,
            // This precedes every ping, so no expiry time is before it.
            created_at: clock::boottime(),
        }
    }

    /// Returns whether the proxy may serve requests. With members, that requires a lease from a
    /// majority of them.
    pub fn may_serve(&self) -> bool {
        if fail_point("lease") {
            return true;
        }
        let now = self.elapsed_ms();
        match self.valid_until.load(Relaxed) {
            // The newer leader's members may hold values that this one does not know about.
            NO_LEASE_NEEDED if self.is_fenced() => false,
            NO_LEASE_NEEDED if now >= self.witnessed_until.load(Relaxed) => false,
            NO_LEASE_NEEDED if fail_point("memberless_for_a_lease_only") => true,
            NO_LEASE_NEEDED => {
                // After a pause of a full lease, another leader may have taken over unnoticed. The
                // next tick detects that, but a request could be handled before it.
                let lease = u64::try_from(self.length.as_millis()).unwrap_or(u64::MAX);
                now < self.last_tick.load(Relaxed).saturating_add(lease)
            }
            until => now < until,
        }
    }

    /// Records that a member is leaving gracefully. Call this while its grant still counts.
    pub(crate) fn begin_transition(&self) {
        if self.may_serve() || self.is_in_transition() {
            let until = self.millis(clock::boottime() + TRANSITION_TIMEOUT);
            self.transition_until.store(until, Relaxed);
        }
    }

    /// Returns whether the lease may be missing only because members have just left.
    ///
    /// Their grants cannot count, since a successor would not learn of them. So requests wait for the
    /// next view, but an election would gain nothing, and would start the nodes again.
    pub fn is_in_transition(&self) -> bool {
        self.elapsed_ms() < self.transition_until.load(Relaxed)
            && !self.is_fenced()
            && !self.has_resigned()
            && !fail_point("leader_outlasts_departures")
    }

    /// Returns how much is left of the members' lease, which any successor waits for. That is nothing
    /// if there are no members.
    pub fn remaining(&self) -> Duration {
        match self.valid_until.load(Relaxed) {
            NO_LEASE_NEEDED => Duration::ZERO,
            until => Duration::from_millis(until.saturating_sub(self.elapsed_ms() + 1)),
        }
    }

    /// Returns how long a member's reply extends the lease.
    pub(crate) fn length(&self) -> Duration {
        self.length
    }

    /// Returns the lease length to send to nodes, in milliseconds. It is 0 after resignation.
    pub(crate) fn length_ms(&self) -> u32 {
        if self.has_resigned() {
            return 0;
        }
        u32::try_from(self.length.as_millis()).unwrap_or(u32::MAX)
    }

    /// Returns whether no lease is required, because there are neither members nor a witness.
    pub(crate) fn is_not_required(&self) -> bool {
        [&self.valid_until, &self.witnessed_until]
            .iter()
            .all(|until| until.load(Relaxed) == NO_LEASE_NEEDED)
    }

    /// Returns whether a node is known to follow a newer leader.
    pub fn is_fenced(&self) -> bool {
        self.fenced.load(Relaxed)
    }

    /// Records that a node follows a newer leader.
    ///
    /// Unresponsive members may have switched to that leader and be needed there, so this one no
    /// longer changes its view. It keeps serving requests while a majority still replies.
    pub(crate) fn fence(&self) {
        if !self.fenced.swap(true, Relaxed) {
            warn!(
                event = "leader_fenced",
                "fenced: a node or the witness knows of a newer leader"
            );
        }
    }

    /// Records that the witness lets this proxy serve requests without members until `until`.
    pub(crate) fn witnessed(&self, until: Instant) {
        self.witnessed_until.store(self.millis(until), Relaxed);
    }

    /// Makes the witness's lease end at `until` at the latest.
    pub(crate) fn limit_witnessed(&self, until: Instant) {
        self.witnessed_until.fetch_min(self.millis(until), Relaxed);
    }

    /// Ends the lease permanently. Later replies from members do not renew it.
    pub(crate) fn resign(&self) {
        self.resigned.store(true, Relaxed);
        self.valid_until.store(NOT_GRANTED, Relaxed);
    }

    /// Returns whether this leader has resigned.
    pub fn has_resigned(&self) -> bool {
        self.resigned.load(Relaxed)
    }

    /// Records that the process is running. The caller must have checked for a pause first.
    pub(crate) fn beat(&self) {
        self.last_tick.store(self.elapsed_ms(), Relaxed);
    }

    /// Sets the expiry of the members' lease. Call this under the same lock as [`Self::resign`], or
    /// a concurrent renewal could undo the resignation.
    pub(crate) fn renew(&self, status: LeaseStatus) {
        let valid_until = match status {
            _ if self.has_resigned() => NOT_GRANTED,
            LeaseStatus::NotNeeded => NO_LEASE_NEEDED,
            LeaseStatus::None => NOT_GRANTED,
            LeaseStatus::Until(until) => self.millis(until),
        };
        self.valid_until.store(valid_until, Relaxed);
    }

    fn elapsed_ms(&self) -> u64 {
        self.millis(clock::boottime())
    }

    /// Converts a time to milliseconds after `created_at`.
    fn millis(&self, at: Instant) -> u64 {
        let after = at.saturating_duration_since(self.created_at);
        u64::try_from(after.as_millis()).unwrap_or(u64::MAX)
    }
}
