//! The acceptor: what a node has promised to the proxies that it followed, and stored for the next
//! one.
//!
//! A proxy that starts knows nothing. Its nodes tell it whose chunks count, what
//! time it was, and what is left of the leases of the proxies before it, which
//! have to end before there may be another. How long a lease is its holder says;
//! who grants it remembers that, as the next proxy may be set to another length.
//!
//! A run that leads, and that the node hears from, is not left for another,
//! whatever its epoch: a second proxy that is started by mistake cannot take the
//! pool away from the first. Of runs that do not lead yet the later one is followed.

use std::time::{Duration, Instant};

use infinicache_wire::{
    LeaseOffer, MembershipView,
    view::{GrantedLease, PromiseInfo},
};

/// Leases of earlier runs that the node keeps apart. There are more only if candidates take turns.
const MOST_EARLIER: usize = 8;

/// What is remembered.
#[derive(Debug, Default)]
pub struct Acceptor {
    view: Option<MembershipView>,
    /// The latest time that a run told, in milliseconds since 1970, and when it did.
    told: Option<(u64, Instant)>,
    /// The lease of the run that is followed.
    current: Option<Lease>,
    /// Those of runs before, by epoch, which may not have ended.
    earlier: Vec<Lease>,
}

/// A lease that the node has granted.
#[derive(Clone, Copy, Debug)]
struct Lease {
    epoch: u64,
    length: Duration,
    until: Instant,
    /// Whether its holder leads.
    leads: bool,
}

impl Acceptor {
    /// A run of the proxy welcomed the node, and may rely on it for so long.
    pub fn welcomed(&mut self, epoch: u64, length: Duration, now: Instant) {
        let before = self.current.take();
        let is_same = |it: &Lease| it.epoch == epoch;
        let leads = before.filter(is_same).is_some_and(|it| it.leads);
        // What was granted for longer holds.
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
        if self.earlier.len() > MOST_EARLIER {
            let first = self.earlier.remove(0);
            // For who waives the leases of one epoch the later one is the safe one.
            self.earlier[0].until = self.earlier[0].until.max(first.until);
        }
    }

    /// The epoch of the run that is followed, or was last; 0 if there was none.
    pub fn epoch(&self) -> u64 {
        self.current.map_or(0, |lease| lease.epoch)
    }

    /// A ping is to be answered: its sender may rely on this node for a while.
    pub fn pinged(&mut self, now_ms: u64, lease: LeaseOffer, now: Instant) {
        if self.told.is_none_or(|(before, _)| now_ms >= before) {
            self.told = Some((now_ms, now));
        }
        if let Some(current) = &mut self.current {
            current.length = Duration::from_millis(lease.ms.into());
            current.leads = lease.leads;
            // The run has given up the lead: it relies on nothing that was granted.
            if lease.ms == 0 {
                current.until = now;
            }
        }
        self.renew(now);
    }

    /// So is any other request of the run that is followed.
    pub fn renew(&mut self, now: Instant) {
        if let Some(lease) = &mut self.current {
            lease.until = lease.until.max(now + lease.length);
        }
    }

    /// Whether the node, which is linked to a run of epoch `followed`, may turn to one of epoch
    /// `other`.
    pub fn may_follow(&self, followed: u64, other: u64, now: Instant) -> bool {
        match self.current.filter(|lease| now < lease.until) {
            None => true,
            Some(Lease { leads: true, .. }) => other == followed,
            Some(Lease { leads: false, .. }) => other >= followed,
        }
    }

    /// Keeps a view, unless a later one is known; whether it is kept now.
    pub fn store_view(&mut self, view: MembershipView) -> bool {
        match &self.view {
            Some(known) if known.supersedes(&view) => known.id == view.id,
            _ => {
                self.view = Some(view);
                true
            }
        }
    }

    /// What a later run learns of those before it.
    pub fn promise(&self, now: Instant) -> PromiseInfo {
        let time = |(told, at): (u64, Instant)| told.saturating_add(millis(now, at));
        let leases = self.earlier.iter().filter(|it| now < it.until);
        PromiseInfo {
            view: self.view.clone(),
            told_ms: self.told.map_or(0, time),
            leases: leases
                .map(|it| GrantedLease {
                    epoch: it.epoch,
                    // To the end of its last millisecond.
                    left_ms: millis(it.until, now).saturating_add(1),
                })
                .collect(),
        }
    }
}

/// From one time to a later one.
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
    fn the_latest_view_is_kept() {
        let mut acceptor = Acceptor::default();
        assert!(acceptor.store_view(view(1, 5)));
        assert!(acceptor.store_view(view(2, 1)));
        assert!(
            acceptor.store_view(view(2, 1)),
            "a repeated one is kept already"
        );
        assert!(!acceptor.store_view(view(1, 6)));
        let told = acceptor.promise(Instant::now()).view;
        assert_eq!(told, Some(view(2, 1)));
    }

    #[test]
    fn time_never_goes_back() {
        let (mut acceptor, now) = (Acceptor::default(), Instant::now());
        acceptor.pinged(7, LEADS, now);
        acceptor.pinged(5, LEADS, now);
        assert_eq!(acceptor.promise(now).told_ms, 7);
    }

    #[test]
    fn time_goes_on_while_there_is_no_proxy() {
        let (mut acceptor, now) = (Acceptor::default(), Instant::now());
        assert_eq!(acceptor.promise(now).told_ms, 0);
        acceptor.pinged(7, LEADS, now);
        let later = now + Duration::from_secs(3);
        assert_eq!(acceptor.promise(later).told_ms, 3_007);
    }

    #[test]
    fn a_run_that_leads_is_not_left_for_another_while_its_lease_lasts() {
        let (mut acceptor, start) = (Acceptor::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(acceptor.may_follow(0, 7, at(0)), "no run was followed yet");
        acceptor.welcomed(7, LENGTH, at(0));
        assert!(acceptor.may_follow(7, 8, at(0)), "it does not lead yet");
        acceptor.pinged(1, LEADS, at(1));
        assert!(!acceptor.may_follow(7, 8, at(5)) && !acceptor.may_follow(7, 6, at(5)));
        assert!(
            acceptor.may_follow(7, 7, at(5)),
            "its own wakes are followed"
        );
        assert!(acceptor.may_follow(7, 8, at(6)), "the lease has ended");
        acceptor.pinged(1, LEADS, at(7));
        acceptor.renew(at(9));
        assert!(
            !acceptor.may_follow(7, 8, at(13)),
            "any request renews the lease"
        );
        acceptor.welcomed(8, LENGTH, at(14));
        assert!(
            acceptor.may_follow(8, 9, at(14)),
            "that was another's lease"
        );
    }

    #[test]
    fn a_run_that_gives_up_the_lead_is_not_waited_for() {
        let (mut acceptor, now) = (Acceptor::default(), Instant::now());
        acceptor.welcomed(7, LENGTH, now);
        acceptor.pinged(1, LEADS, now);
        assert!(!acceptor.may_follow(7, 8, now));
        acceptor.pinged(1, LeaseOffer::default(), now);
        acceptor.renew(now);
        assert!(acceptor.may_follow(7, 8, now));
        acceptor.welcomed(8, LENGTH, now);
        assert_eq!(acceptor.promise(now).leases, []);
    }

    #[test]
    fn of_runs_that_do_not_lead_yet_the_later_one_is_followed() {
        let (mut acceptor, now) = (Acceptor::default(), Instant::now());
        acceptor.welcomed(7, LENGTH, now);
        acceptor.pinged(1, CANDIDATE, now);
        assert!(acceptor.may_follow(7, 8, now));
        assert!(!acceptor.may_follow(7, 6, now));
    }

    fn lease(epoch: u64, seconds: u64) -> GrantedLease {
        let left_ms = seconds * 1000 + 1;
        GrantedLease { epoch, left_ms }
    }

    #[test]
    fn it_tells_what_is_left_of_the_leases_of_earlier_runs_however_long_they_were() {
        let (mut acceptor, start) = (Acceptor::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        acceptor.welcomed(1, LENGTH, at(0));
        let ms = 20_000;
        acceptor.pinged(1, LeaseOffer { ms, ..CANDIDATE }, at(1));
        acceptor.renew(at(2));
        assert_eq!(acceptor.promise(at(2)).leases, [], "it is followed still");
        acceptor.welcomed(2, LENGTH, at(3));
        assert_eq!(acceptor.promise(at(4)).leases, [lease(1, 18)]);
        acceptor.welcomed(3, LENGTH, at(5));
        assert_eq!(acceptor.promise(at(5)).leases, [lease(1, 17), lease(2, 3)]);
        assert_eq!(acceptor.promise(at(8)).leases, [lease(1, 14)]);
        assert_eq!(acceptor.promise(at(22)).leases, []);
    }

    #[test]
    fn a_welcome_grants_a_lease_and_another_one_of_the_same_run_takes_nothing_from_it() {
        let (mut acceptor, start) = (Acceptor::default(), Instant::now());
        acceptor.welcomed(1, 3 * LENGTH, start);
        acceptor.welcomed(1, LENGTH, start);
        acceptor.welcomed(2, LENGTH, start);
        assert_eq!(acceptor.promise(start).leases, [lease(1, 15)]);
    }

    #[test]
    fn of_very_many_runs_the_leases_of_the_first_are_remembered_as_one() {
        let (mut acceptor, now) = (Acceptor::default(), Instant::now());
        acceptor.welcomed(0, 2 * LENGTH, now);
        (1..100).for_each(|epoch| acceptor.welcomed(epoch, LENGTH, now));
        let leases = acceptor.promise(now).leases;
        assert_eq!(leases.len(), MOST_EARLIER);
        assert_eq!(leases[0].left_ms, 10_001);
    }
}
