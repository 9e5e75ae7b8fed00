//! The acceptor: the leases that a node has granted, and the state that it keeps for the next
//! leader.
//!
//! A proxy starts without any state. From the nodes it learns the membership view, the previous
//! leader's clock, and the time remaining on earlier leases, which must expire before it can hold
//! its own. The holder chooses a lease's length and the node records it, because the next proxy may
//! be configured with a different length.
//!
//! A node does not abandon a responsive leader for another proxy, whatever its epoch. A second
//! proxy started by mistake therefore cannot take over the pool. Among candidates that do not lead
//! yet, the node follows the one with the higher epoch.

use std::time::{Duration, Instant};

use infinicache_wire::{
    LeaseOffer, MembershipView,
    view::{GrantedLease, PromiseInfo},
};

/// Maximum number of earlier leases tracked separately. Only competing candidates exceed it.
const MAX_EARLIER_LEASES: usize = 8;

/// The membership view, clock and leases that a node keeps on behalf of proxies.
#[derive(Debug, Default)]
pub struct Acceptor {
    view: Option<MembershipView>,
    /// The latest time reported by a leader, in Unix milliseconds, and when it was received.
    leader_time: Option<(u64, Instant)>,
    /// The lease of the proxy that the node follows.
    current: Option<Lease>,
    /// Leases of previous proxies that may not have expired, ordered by epoch.
    earlier: Vec<Lease>,
}

/// A lease that the node has granted.
#[derive(Clone, Copy, Debug)]
struct Lease {
    epoch: u64,
    length: Duration,
    until: Instant,
    /// True if the holder is the leader, false if it is a candidate.
    leads: bool,
}

impl Acceptor {
    /// Grants a lease of `length` to the proxy with `epoch`, which has just welcomed the node.
    pub fn on_welcome(&mut self, epoch: u64, length: Duration, now: Instant) {
        let before = self.current.take();
        let is_same = |it: &Lease| it.epoch == epoch;
        let leads = before.filter(is_same).is_some_and(|it| it.leads);
        // Never shorten a lease that was already granted.
        let until = before.filter(is_same).map_or(now, |it| it.until);
        self.current = Some(Lease {
            epoch,
            length,
            until: until.max(now + length),
            leads,
        });
        self.earlier.retain(|it| now < it.until);
        self.earlier
            .extend(before.filter(|it| !is_same(it) && now < it.until));
        if self.earlier.len() > MAX_EARLIER_LEASES {
            let first = self.earlier.remove(0);
            // Merge into the later epoch. That is the safe choice if a proxy waives one epoch's
            // leases.
            self.earlier[0].until = self.earlier[0].until.max(first.until);
        }
    }

    /// Returns the epoch of the proxy that the node follows or last followed, or 0 if there is
    /// none.
    pub fn epoch(&self) -> u64 {
        self.current.map_or(0, |lease| lease.epoch)
    }

    /// Records a ping's time and renews the lease. The sender relies on it once the node replies.
    pub fn on_ping(&mut self, now_ms: u64, lease: LeaseOffer, now: Instant) {
        if self.leader_time.is_none_or(|(before, _)| now_ms >= before) {
            self.leader_time = Some((now_ms, now));
        }
        if let Some(current) = &mut self.current {
            current.length = Duration::from_millis(lease.ms.into());
            current.leads = lease.leads;
            // The leader has stepped down and no longer relies on the lease.
            if lease.ms == 0 {
                current.until = now;
            }
        }
        self.renew(now);
    }

    /// Renews the current lease. Every request from its holder does this.
    pub fn renew(&mut self, now: Instant) {
        if let Some(lease) = &mut self.current {
            lease.until = lease.until.max(now + lease.length);
        }
    }

    /// Returns whether a node linked to a proxy with epoch `followed` may switch to epoch `other`.
    pub fn may_follow(&self, followed: u64, other: u64, now: Instant) -> bool {
        match self.current.filter(|lease| now < lease.until) {
            None => true,
            Some(Lease { leads: true, .. }) => other == followed,
            Some(Lease { leads: false, .. }) => other >= followed,
        }
    }

    /// Stores `view` unless a newer one is known. Returns whether `view` is now the stored view.
    pub fn store_view(&mut self, view: MembershipView) -> bool {
        match &self.view {
            Some(known) if known.supersedes(&view) => known.id == view.id,
            _ => {
                self.view = Some(view);
                true
            }
        }
    }

    /// Returns whether a successor would have to wait for a lease of the leader with `epoch`.
    pub(crate) fn has_lease_of(&self, epoch: u64, now: Instant) -> bool {
        let mut leases = self.earlier.iter().chain(&self.current);
        leases.any(|it| it.epoch == epoch && now < it.until)
    }

    /// Returns the state that a new leader needs about its predecessors.
    pub fn promise(&self, now: Instant) -> PromiseInfo {
        let time = |(time_ms, at): (u64, Instant)| time_ms.saturating_add(millis(now, at));
        let leases = self.earlier.iter().filter(|it| now < it.until);
        PromiseInfo {
            view: self.view.clone(),
            told_ms: self.leader_time.map_or(0, time),
            leases: leases
                .map(|it| GrantedLease {
                    epoch: it.epoch,
                    // Round up, so that the lease is never reported shorter than it is.
                    left_ms: millis(it.until, now).saturating_add(1),
                })
                .collect(),
        }
    }
}

/// Returns the milliseconds from `earlier` to `later`, saturating at zero.
fn millis(later: Instant, earlier: Instant) -> u64 {
    let time = later.saturating_duration_since(earlier);
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use infinicache_wire::ViewId;

    use super::*;

    const LENGTH: Duration = Duration::from_secs(5);
    const LEADS: LeaseOffer = LeaseOffer {
        ms: 5_000,
        leads: true,
        needs_vote: true,
    };
    const CANDIDATE: LeaseOffer = LeaseOffer {
        leads: false,
        ..LEADS
    };

    fn view(epoch: u64, number: u64) -> MembershipView {
        MembershipView {
            id: ViewId { epoch, number },
            parity: 2,
            members: Vec::new(),
            old_members: Vec::new(),
        }
    }

    #[test]
    fn latest_view_is_kept() {
        let mut acceptor = Acceptor::default();
        assert!(acceptor.store_view(view(1, 5)));
        assert!(acceptor.store_view(view(2, 1)));
        assert!(
            acceptor.store_view(view(2, 1)),
            "storing a view is idempotent"
        );
        assert!(!acceptor.store_view(view(1, 6)));
        let stored = acceptor.promise(Instant::now()).view;
        assert_eq!(stored, Some(view(2, 1)));
    }

    #[test]
    fn leader_time_never_decreases() {
        let (mut acceptor, now) = (Acceptor::default(), Instant::now());
        acceptor.on_ping(7, LEADS, now);
        acceptor.on_ping(5, LEADS, now);
        assert_eq!(acceptor.promise(now).told_ms, 7);
    }

    #[test]
    fn leader_time_advances_without_a_proxy() {
        let (mut acceptor, now) = (Acceptor::default(), Instant::now());
        assert_eq!(acceptor.promise(now).told_ms, 0);
        acceptor.on_ping(7, LEADS, now);
        let later = now + Duration::from_secs(3);
        assert_eq!(acceptor.promise(later).told_ms, 3_007);
    }

    #[test]
    fn leader_is_kept_until_its_lease_expires() {
        let (mut acceptor, start) = (Acceptor::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(acceptor.may_follow(0, 7, at(0)), "no lease was granted yet");
        acceptor.on_welcome(7, LENGTH, at(0));
        assert!(
            acceptor.may_follow(7, 8, at(0)),
            "the holder is only a candidate"
        );
        acceptor.on_ping(1, LEADS, at(1));
        assert!(!acceptor.may_follow(7, 8, at(5)) && !acceptor.may_follow(7, 6, at(5)));
        assert!(
            acceptor.may_follow(7, 7, at(5)),
            "the leader's own wakes are accepted"
        );
        assert!(acceptor.may_follow(7, 8, at(6)), "the lease has expired");
        acceptor.on_ping(1, LEADS, at(7));
        acceptor.renew(at(9));
        assert!(
            !acceptor.may_follow(7, 8, at(13)),
            "any request renews the lease"
        );
        acceptor.on_welcome(8, LENGTH, at(14));
        assert!(
            acceptor.may_follow(8, 9, at(14)),
            "the new holder is only a candidate"
        );
    }

    #[test]
    fn stepping_down_releases_the_lease() {
        let (mut acceptor, now) = (Acceptor::default(), Instant::now());
        acceptor.on_welcome(7, LENGTH, now);
        acceptor.on_ping(1, LEADS, now);
        assert!(!acceptor.may_follow(7, 8, now));
        acceptor.on_ping(1, LeaseOffer::default(), now);
        acceptor.renew(now);
        assert!(acceptor.may_follow(7, 8, now));
        acceptor.on_welcome(8, LENGTH, now);
        assert_eq!(acceptor.promise(now).leases, []);
    }

    #[test]
    fn candidate_with_higher_epoch_is_followed() {
        let (mut acceptor, now) = (Acceptor::default(), Instant::now());
        acceptor.on_welcome(7, LENGTH, now);
        acceptor.on_ping(1, CANDIDATE, now);
        assert!(acceptor.may_follow(7, 8, now));
        assert!(!acceptor.may_follow(7, 6, now));
    }

    fn lease(epoch: u64, seconds: u64) -> GrantedLease {
        let left_ms = seconds * 1000 + 1;
        GrantedLease { epoch, left_ms }
    }

    #[test]
    fn promise_reports_remaining_earlier_leases() {
        let (mut acceptor, start) = (Acceptor::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        acceptor.on_welcome(1, LENGTH, at(0));
        let ms = 20_000;
        acceptor.on_ping(1, LeaseOffer { ms, ..CANDIDATE }, at(1));
        acceptor.renew(at(2));
        assert_eq!(
            acceptor.promise(at(2)).leases,
            [],
            "its holder is still followed"
        );
        acceptor.on_welcome(2, LENGTH, at(3));
        assert_eq!(acceptor.promise(at(4)).leases, [lease(1, 18)]);
        acceptor.on_welcome(3, LENGTH, at(5));
        assert_eq!(acceptor.promise(at(5)).leases, [lease(1, 17), lease(2, 3)]);
        assert_eq!(acceptor.promise(at(8)).leases, [lease(1, 14)]);
        assert_eq!(acceptor.promise(at(22)).leases, []);
    }

    #[test]
    fn repeated_welcome_does_not_shorten_the_lease() {
        let (mut acceptor, start) = (Acceptor::default(), Instant::now());
        acceptor.on_welcome(1, 3 * LENGTH, start);
        acceptor.on_welcome(1, LENGTH, start);
        acceptor.on_welcome(2, LENGTH, start);
        assert_eq!(acceptor.promise(start).leases, [lease(1, 15)]);
    }

    #[test]
    fn oldest_leases_are_merged_beyond_the_limit() {
        let (mut acceptor, now) = (Acceptor::default(), Instant::now());
        acceptor.on_welcome(0, 2 * LENGTH, now);
        (1..100).for_each(|epoch| acceptor.on_welcome(epoch, LENGTH, now));
        let leases = acceptor.promise(now).leases;
        assert_eq!(leases.len(), MAX_EARLIER_LEASES);
        assert_eq!(leases[0].left_ms, 10_001);
    }
}
