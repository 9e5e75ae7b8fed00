//! Who tries to lead next, and when.
//!
//! A replica that hears from a leader follows it. If none was heard of for a while, or the connection
//! to it has ended, the replica that was started first tries, and the others a little later each.
//! That keeps most elections short; that they are safe is not for this to see to.

use std::time::{Duration, Instant};

use infinicache_host::backoff::Backoff;
use infinicache_wire::RunId;

use super::status::{Role, Status};

/// How much later than the one before it each replica tries.
const STEP: Duration = Duration::from_millis(250);

/// Over how long the tries of those that are not first are spread.
const SPREAD: Duration = Duration::from_millis(100);

/// How often peers are looked at.
const LOOK: Duration = Duration::from_millis(50);

/// The pauses after tries that came to nothing.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(300), LONGEST_PAUSE);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// A peer, as it was heard last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) status: Status,
    pub(crate) heard: Instant,
}

/// What is to be done now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// This one leads.
    Follow(RunId),
    /// It is this replica's turn.
    Stand,
    /// There is no leader, and it is not its turn: look again then.
    Wait(Instant),
}

/// What a replica goes by.
#[derive(Debug)]
pub(crate) struct Election {
    /// For how long a leader may be silent.
    failover_after: Duration,
    began: Instant,
    looked: Instant,
    /// Since when there is no leader.
    vacant: Option<Instant>,
    /// Not before this does it try again.
    not_before: Instant,
    failures: u32,
}

impl Election {
    pub(crate) fn new(failover_after: Duration, now: Instant) -> Self {
        Self {
            failover_after,
            began: now,
            looked: now,
            vacant: None,
            not_before: now,
            failures: 0,
        }
    }

    /// What is to be done now by the replica that is `own`. `all_tried`: whether each peer has been
    /// heard, or could not be reached.
    pub(crate) fn next(
        &mut self,
        own: &Status,
        peers: &[Peer],
        all_tried: bool,
        random: u32,
        now: Instant,
    ) -> Next {
        let paused = now.saturating_duration_since(self.looked);
        self.looked = now;
        if paused > self.failover_after / 2 {
            // It was this process that was silent: others may have been heard of meanwhile.
            self.vacant = None;
            self.not_before = now + self.failover_after;
        }
        let alive = |peer: &&Peer| now < peer.heard + self.failover_after;
        if let Some(leader) = leader(peers.iter().filter(alive)) {
            (self.vacant, self.failures) = (None, 0);
            return Next::Follow(leader);
        }
        let vacant = *self.vacant.get_or_insert(now);
        let peers = || peers.iter().filter(alive).map(|peer| &peer.status);
        let is_contested = peers().any(|it| matches!(it.role, Role::Candidate { .. }));
        let is_new = !all_tried && now < self.began + self.failover_after;
        if own.is_draining || is_contested || is_new {
            return Next::Wait(now + LOOK);
        }
        let rank = |status: &Status| (status.started_ms, status.id.0);
        let before = peers().filter(|it| !it.is_draining && rank(it) < rank(own));
        let place = before.count() as u32;
        let spread = if place > 0 {
            SPREAD * (random >> 16) / (1 << 16)
        } else {
            Duration::ZERO
        };
        let due = (vacant + STEP * place + spread).max(self.not_before);
        if now >= due {
            Next::Stand
        } else {
            Next::Wait(due.min(now + LOOK))
        }
    }

    /// Members still hear a leader. The lease of one that froze ends soon, and a partition may last: it
    /// asks again after an eighth of the time that it has heard none.
    pub(crate) fn denied(&mut self, now: Instant) {
        let vacancy = now - self.vacant.unwrap_or(now);
        self.not_before = now + (vacancy / 8).clamp(LOOK, LONGEST_PAUSE);
        self.looked = now;
    }

    /// It tried, and does not lead.
    pub(crate) fn failed(&mut self, random: u32, now: Instant) {
        self.not_before = now + BACKOFF.jittered(self.failures, random);
        self.failures = self.failures.saturating_add(1);
        // Trying is no silence.
        self.looked = now;
    }
}

/// The one that leads, of those that say so: an earlier one has not heard of the later one yet.
fn leader<'a>(peers: impl Iterator<Item = &'a Peer>) -> Option<RunId> {
    let leading = peers.filter_map(|peer| match &peer.status.role {
        Role::Leader(leader) => Some((leader.epoch, peer.status.id)),
        Role::Follower | Role::Candidate { .. } => None,
    });
    leading.max_by_key(|(epoch, _)| *epoch).map(|(_, id)| id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::status::Leadership;

    const AFTER: Duration = Duration::from_millis(1500);

    fn status(id: u128, role: Role) -> Status {
        Status {
            id: RunId(id),
            started_ms: id as u64,
            is_draining: false,
            role,
            counts: Default::default(),
            clients: None,
        }
    }

    fn leads(epoch: u64) -> Role {
        Role::Leader(Leadership {
            tls_port: None,
            epoch,
            redis_port: 1,
            members: Vec::new(),
            nodes: None,
            keys: None,
        })
    }

    /// A replica that looks every 50 ms, until it does something else than wait.
    struct Replica {
        election: Election,
        own: Status,
        now: Instant,
    }

    impl Replica {
        fn new(id: u128) -> Self {
            let now = Instant::now();
            Self {
                election: Election::new(AFTER, now),
                own: status(id, Role::Follower),
                now,
            }
        }

        fn next(&mut self, peers: &[Peer]) -> Next {
            self.election
                .next(&self.own, peers, true, u32::MAX, self.now)
        }

        /// How long it takes to stand, if peers are as they are.
        fn stands_after(&mut self, peers: &[Peer]) -> Option<Duration> {
            let began = self.now;
            while self.now < began + 10 * AFTER {
                match self.next(peers) {
                    Next::Stand => return Some(self.now - began),
                    Next::Wait(until) => self.now = until,
                    Next::Follow(_) => self.now += LOOK,
                }
            }
            None
        }

        fn peer(&self, id: u128, role: Role) -> Peer {
            Peer {
                status: status(id, role),
                heard: self.now,
            }
        }
    }

    #[test]
    fn the_one_that_was_started_first_stands_at_once_and_the_others_later() {
        assert_eq!(Replica::new(1).stands_after(&[]), Some(Duration::ZERO));
        let mut second = Replica::new(2);
        let first = second.peer(1, Role::Follower);
        let after = second.stands_after(&[first]).unwrap();
        assert!((STEP..STEP + 2 * SPREAD).contains(&after), "{after:?}");
    }

    #[test]
    fn a_leader_is_followed_until_it_is_silent_and_of_two_the_later_one() {
        let mut replica = Replica::new(1);
        let leaders = [replica.peer(2, leads(5)), replica.peer(3, leads(6))];
        assert_eq!(replica.next(&leaders), Next::Follow(RunId(3)));
        assert_eq!(replica.stands_after(&leaders), Some(AFTER));
    }

    #[test]
    fn a_candidate_is_left_to_try() {
        let mut replica = Replica::new(1);
        let candidate = replica.peer(2, Role::Candidate { epoch: 1 });
        assert_eq!(
            replica.stands_after(&[candidate]),
            Some(AFTER),
            "it is silent by then"
        );
    }

    #[test]
    fn who_is_about_to_go_does_not_stand_and_is_not_waited_for() {
        let mut replica = Replica::new(2);
        let mut first = replica.peer(1, Role::Follower);
        first.status.is_draining = true;
        assert_eq!(replica.next(&[first]), Next::Stand);
        replica.own.is_draining = true;
        assert_eq!(replica.stands_after(&[]), None);
    }

    #[test]
    fn peers_that_were_not_tried_yet_are_waited_for() {
        let mut replica = Replica::new(1);
        let (own, now) = (replica.own.clone(), replica.now);
        let next = replica.election.next(&own, &[], false, 0, now);
        assert_eq!(next, Next::Wait(now + LOOK));
        replica.now += AFTER;
    }

    #[test]
    fn who_was_paused_does_not_take_others_for_silent() {
        let mut replica = Replica::new(1);
        let leader = replica.peer(2, leads(5));
        assert_eq!(
            replica.next(std::slice::from_ref(&leader)),
            Next::Follow(RunId(2))
        );
        replica.now += 100 * AFTER;
        assert_eq!(replica.stands_after(&[leader]), Some(AFTER));
    }

    #[test]
    fn tries_that_fail_come_ever_later() {
        let mut replica = Replica::new(1);
        let mut waits = Vec::new();
        for _ in 0..3 {
            replica.election.failed(0, replica.now);
            waits.push(replica.stands_after(&[]).unwrap().as_millis());
        }
        assert_eq!(waits, [150, 300, 600]);
    }

    #[test]
    fn members_are_asked_again_soon_at_first_and_seldom_in_a_long_partition() {
        let began = Instant::now();
        let mut election = Election::new(Duration::from_secs(1), began);
        election.vacant = Some(began);
        for (after, pause) in [(0, 50), (800, 100), (600_000, 5_000)] {
            let now = began + Duration::from_millis(after);
            election.denied(now);
            assert_eq!((election.not_before - now).as_millis(), pause);
        }
    }
}
