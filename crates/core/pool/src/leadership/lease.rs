//! Whether this run of the proxy may answer: the end of its lease, told without a lock.
//!
//! By a clock that goes on while the machine is suspended: a proxy that thaws after a night must not
//! take its lease for one that lasts.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use infinicache_host::{clock, fail_point};
use infinicache_membership::leader_lease::LeaseStatus;
use tracing::warn;

/// Stands for a right that is not needed, or that was never given.
const NO_LEASE_NEEDED: u64 = u64::MAX;
const NEVER: u64 = 0;

/// The right to answer. Every command looks at it.
#[derive(Debug)]
pub struct AnswerLease {
    /// Until when the proxy may answer, in milliseconds after `began`.
    valid_until: AtomicU64,
    /// When the time was last told, in milliseconds after `began`.
    beat: AtomicU64,
    /// Until when the proxy may answer without members, in milliseconds after `began`: as the witness
    /// has it, if there is one.
    witnessed_until: AtomicU64,
    /// A node follows a later run.
    fenced: AtomicBool,
    /// The proxy has given up the lead.
    resigned: AtomicBool,
    length: Duration,
    began: Instant,
}

impl AnswerLease {
    /// None is needed yet: there are no members. Their answers are good for `length`. If there is a
    /// `witness`, it has to say first that the proxy leads.
    pub(crate) fn new(length: Duration, witness: bool) -> Self {
        Self {
            valid_until: AtomicU64::new(NO_LEASE_NEEDED),
            beat: AtomicU64::new(0),
            witnessed_until: AtomicU64::new(if witness { NEVER } else { NO_LEASE_NEEDED }),
            fenced: AtomicBool::new(false),
            resigned: AtomicBool::new(false),
            length,
            // Before any answer to any ping.
            began: clock::boottime(),
        }
    }

    /// Whether the proxy may answer: it has the lease of a majority of its members.
    pub fn may_answer(&self) -> bool {
        if fail_point("lease") {
            return true;
        }
        let now = self.elapsed_ms();
        match self.valid_until.load(Relaxed) {
            // Those of the later run may have what this one does not know of.
            NO_LEASE_NEEDED if self.is_fenced() => false,
            NO_LEASE_NEEDED if now >= self.witnessed_until.load(Relaxed) => false,
            NO_LEASE_NEEDED if fail_point("memberless_for_a_lease_only") => true,
            NO_LEASE_NEEDED => {
                let lease = u64::try_from(self.length.as_millis()).unwrap_or(u64::MAX);
                now < self.beat.load(Relaxed).saturating_add(lease)
            }
            until => now < until,
        }
    }

    /// How long an answer of a member is good for.
    pub(crate) fn length(&self) -> Duration {
        self.length
    }

    /// The same, as nodes hear of it: nothing once the lead is given up.
    pub(crate) fn length_ms(&self) -> u32 {
        if self.has_resigned() {
            return 0;
        }
        u32::try_from(self.length.as_millis()).unwrap_or(u32::MAX)
    }

    /// Whether the proxy needs no lease, as it has no members that another run could have turned, and
    /// no witness to ask.
    pub(crate) fn needs_none(&self) -> bool {
        [&self.valid_until, &self.witnessed_until]
            .iter()
            .all(|until| until.load(Relaxed) == NO_LEASE_NEEDED)
    }

    /// Whether a node follows a later run.
    pub fn is_fenced(&self) -> bool {
        self.fenced.load(Relaxed)
    }

    /// A node said that it follows a later run.
    ///
    /// Those that are silent may have turned to that one and be needed there, so whose chunks
    /// count does not change here any more. While a majority still answers, so does this run.
    pub(crate) fn fence(&self) {
        if !self.fenced.swap(true, Relaxed) {
            warn!(
                event = "leader_fenced",
                "a node follows a later run of the proxy"
            );
        }
    }

    /// Without members the proxy may answer until then only: the witness says that it leads.
    pub(crate) fn witnessed(&self, until: Instant) {
        self.witnessed_until.store(self.millis(until), Relaxed);
    }

    /// The proxy never answers again, whatever its members say.
    pub(crate) fn resign(&self) {
        self.resigned.store(true, Relaxed);
        self.valid_until.store(NEVER, Relaxed);
    }

    /// Whether it has given up the lead.
    pub fn has_resigned(&self) -> bool {
        self.resigned.load(Relaxed)
    }

    /// The proxy runs, and was not paused for longer than its lease.
    pub(crate) fn beat(&self) {
        self.beat.store(self.elapsed_ms(), Relaxed);
    }

    /// Notes until when the proxy may answer. To be called under one lock with [`Self::resign`].
    pub(crate) fn renew(&self, status: LeaseStatus) {
        let valid_until = match status {
            _ if self.has_resigned() => NEVER,
            LeaseStatus::NotNeeded => NO_LEASE_NEEDED,
            LeaseStatus::None => NEVER,
            LeaseStatus::Until(until) => self.millis(until),
        };
        self.valid_until.store(valid_until, Relaxed);
    }

    fn elapsed_ms(&self) -> u64 {
        self.millis(clock::boottime())
    }

    /// A time as it is kept.
    fn millis(&self, at: Instant) -> u64 {
        let after = at.saturating_duration_since(self.began);
        u64::try_from(after.as_millis()).unwrap_or(u64::MAX)
    }
}
