//! The leader's lease, which gives it the right to serve requests.
//!
//! A reply proves that the member still followed this leader when the request was sent. A new
//! leader takes over only after a majority follows it and the leases that they report have expired.
//! A leader that has replies from a majority within the lease duration is therefore the only one
//! serving. All times are on a clock that keeps running while the machine is suspended.
//!
//! Members that have all become unresponsive may be following another leader. A leader that lost
//! its members that way does not serve until a member follows it again. The same applies to a
//! leader that learns only after a pause that its members have left.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::quorum::majority;

/// The percentage of the lease duration that the leader relies on, to allow for clock drift.
const RELIED_PERCENT: u32 = 90;

/// The lease of one leader.
#[derive(Clone, Debug)]
pub struct LeaderLease<M> {
    duration: Duration,
    /// For each member, the send time of the latest request that it replied to.
    last_ack: BTreeMap<M, Instant>,
    /// True if a member was lost and no member has replied to a ping in time since.
    isolated: bool,
}

impl<M: Copy + Ord> LeaderLease<M> {
    /// Creates a lease that each reply extends by `duration`, minus a margin for clock drift.
    pub fn new(duration: Duration) -> Self {
        Self {
            duration: duration * RELIED_PERCENT / 100,
            last_ack: BTreeMap::new(),
            isolated: false,
        }
    }

    /// Records that `member` replied to a ping sent at `sent`.
    ///
    /// A reply that is read after a pause does not end isolation: the member may have followed another leader since.
    pub fn record_ping(&mut self, member: M, sent: Instant, now: Instant) {
        let last = self.last_ack.entry(member).or_insert(sent);
        *last = sent.max(*last);
        self.isolated &= !self.is_follower(member, now);
    }

    /// Records that a known member replied to another request sent at `sent`. This shows that it
    /// still follows this leader, but does not end isolation.
    pub fn renewed(&mut self, member: M, sent: Instant) {
        if let Some(last) = self.last_ack.get_mut(&member) {
            *last = sent.max(*last);
        }
    }

    /// Returns whether `member` replied so recently that it cannot be following another leader.
    pub fn is_follower(&self, member: M, now: Instant) -> bool {
        let sent = self.last_ack.get(&member);
        sent.is_some_and(|sent| now < *sent + self.duration)
    }

    /// Removes a member that left gracefully.
    pub fn forget(&mut self, member: M) {
        self.last_ack.remove(&member);
    }

    /// Records that all known members may have switched to another leader.
    pub fn isolate(&mut self) {
        self.isolated = true;
    }

    /// Removes a member that became permanently unresponsive.
    pub fn lost(&mut self, member: M) {
        self.forget(member);
        self.isolate();
    }

    /// Returns the status of the lease granted by a majority of `members`.
    pub fn status<'a>(&self, members: impl IntoIterator<Item = &'a M>) -> LeaseStatus
    where
        M: 'a,
    {
        let mut acks: Vec<Option<Instant>> = members
            .into_iter()
            .map(|member| self.last_ack.get(member).copied())
            .collect();
        let Some(needed) = majority(acks.len()).checked_sub(1) else {
            return if self.isolated {
                LeaseStatus::None
            } else {
                LeaseStatus::NotNeeded
            };
        };
        acks.sort_unstable_by(|a, b| b.cmp(a));
        acks[needed].map_or(LeaseStatus::None, |sent| {
            LeaseStatus::Until(sent + self.duration)
        })
    }
}

/// The state of a leader's right to serve requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseStatus {
    /// No lease is required, because there are no members that another leader could use.
    NotNeeded,
    /// The lease is valid until this time.
    Until(Instant),
    /// No lease was granted, or the members that granted it are unresponsive.
    None,
}

#[cfg(test)]
mod tests {
    use super::*;

    const DURATION: Duration = Duration::from_secs(10);
    const RELIED: Duration = Duration::from_secs(9);

    #[test]
    fn lease_lasts_while_majority_has_replied() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut lease = LeaderLease::new(DURATION);
        for member in 0..5 {
            lease.record_ping(member, at(member), at(member));
        }
        assert_eq!(
            lease.status(&[0, 1, 2, 3, 4]),
            LeaseStatus::Until(at(2) + RELIED)
        );
        lease.record_ping(0, at(7), at(7));
        assert_eq!(
            lease.status(&[0, 1, 2, 3, 4]),
            LeaseStatus::Until(at(3) + RELIED)
        );
        lease.forget(0);
        lease.forget(4);
        assert_eq!(lease.status(&[1, 2, 3]), LeaseStatus::Until(at(2) + RELIED));
    }

    #[test]
    fn no_lease_is_needed_without_members() {
        assert_eq!(
            LeaderLease::<u32>::new(DURATION).status(&[]),
            LeaseStatus::NotNeeded
        );
    }

    #[test]
    fn isolated_leader_has_no_lease_until_a_reply() {
        let start = Instant::now();
        let mut lease = LeaderLease::new(DURATION);
        lease.record_ping(1, start, start);
        lease.forget(1);
        assert_eq!(lease.status(&[]), LeaseStatus::NotNeeded, "graceful exit");
        lease.record_ping(2, start, start);
        lease.lost(2);
        assert_eq!(lease.status(&[]), LeaseStatus::None);
        lease.record_ping(3, start, start);
        assert_eq!(lease.status(&[3]), LeaseStatus::Until(start + RELIED));
        lease.forget(3);
        assert_eq!(lease.status(&[]), LeaseStatus::NotNeeded);
    }

    #[test]
    fn reply_from_before_a_pause_does_not_end_isolation() {
        let start = Instant::now();
        let mut lease = LeaderLease::new(DURATION);
        lease.lost(1);
        lease.record_ping(2, start, start + RELIED);
        assert_eq!(lease.status(&[]), LeaseStatus::None);
        lease.record_ping(2, start + RELIED, start + RELIED);
        assert_eq!(lease.status(&[]), LeaseStatus::NotNeeded);
    }

    #[test]
    fn member_counts_as_follower_for_relied_duration() {
        let start = Instant::now();
        let mut lease = LeaderLease::new(DURATION);
        assert!(!lease.is_follower(1, start));
        lease.record_ping(1, start, start);
        assert!(lease.is_follower(1, start) && !lease.is_follower(1, start + RELIED));
    }

    #[test]
    fn renewal_applies_only_to_known_members() {
        let start = Instant::now();
        let mut lease = LeaderLease::new(DURATION);
        lease.record_ping(1, start, start);
        lease.renewed(1, start + DURATION);
        lease.renewed(2, start);
        let until = start + DURATION + RELIED;
        assert_eq!(lease.status(&[1]), LeaseStatus::Until(until));
        assert_eq!(lease.status(&[2]), LeaseStatus::None, "unknown member");
        lease.lost(1);
        lease.renewed(1, start + DURATION);
        assert_eq!(lease.status(&[]), LeaseStatus::None);
    }

    #[test]
    fn members_that_never_replied_grant_no_lease() {
        let start = Instant::now();
        let mut lease = LeaderLease::new(DURATION);
        lease.record_ping(1, start, start);
        assert_eq!(lease.status(&[1, 2, 3]), LeaseStatus::None);
    }

    #[test]
    fn reordered_reply_does_not_shorten_lease() {
        let start = Instant::now();
        let mut lease = LeaderLease::new(DURATION);
        lease.record_ping(1, start + DURATION, start + DURATION);
        lease.record_ping(1, start, start);
        assert_eq!(
            lease.status(&[1]),
            LeaseStatus::Until(start + DURATION + RELIED)
        );
    }
}
