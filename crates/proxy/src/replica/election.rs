//! Decides which replica tries to become the leader next, and when.
//!
//! A replica follows any leader whose status it receives. If the leader is unresponsive or its
//! connection closes, the oldest replica tries first and the others follow at intervals. This keeps
//! most elections short. Safety does not depend on it.

use std::time::{Duration, Instant};

use infinicache_host::backoff::Backoff;
use infinicache_wire::RunId;

use super::status::{Role, Status};

/// The delay between the attempts of consecutive replicas.
const STEP: Duration = Duration::from_millis(250);

/// The maximum jitter added to the attempts of all replicas but the first.
const SPREAD: Duration = Duration::from_millis(100);

/// How often the state of peers is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The backoff after failed attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(300), MAX_BACKOFF);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// A peer's latest status, and when it was received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) status: Status,
    pub(crate) last_seen: Instant,
}

/// A replica's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Follow this leader.
    Follow(RunId),
    /// Try to become the leader.
    Campaign,
    /// There is no leader, but it is not this replica's turn. Check again at this time.
    Wait(Instant),
}

/// The election state of one replica.
#[derive(Debug)]
pub(crate) struct Election {
    /// How long a leader may be unresponsive.
    failover_after: Duration,
    began: Instant,
    last_polled: Instant,
    /// The time since which there has been no leader.
    vacant: Option<Instant>,
    /// The earliest time of the next attempt.
    not_before: Instant,
    backoff: Backoff,
}

impl Election {
    pub(crate) fn new(failover_after: Duration, now: Instant) -> Self {
        Self {
            failover_after,
            began: now,
            last_polled: now,
            vacant: None,
            not_before: now,
            backoff: BACKOFF,
        }
    }

    /// Returns the next action for the replica with status `own`. `all_tried` is true if every peer
    /// has either responded or been found unreachable.
    pub(crate) fn next(
        &mut self,
        own: &Status,
        peers: &[Peer],
        all_tried: bool,
        random: u32,
        now: Instant,
    ) -> Next {
        let paused = now.saturating_duration_since(self.last_polled);
        self.last_polled = now;
        if paused > self.failover_after / 2 {
            // This process was paused, so the peers' status is stale. Give them time to resend it.
            self.vacant = None;
            self.not_before = now + self.failover_after;
        }
        if let Some(leader) = self.leader(peers, now) {
            self.vacant = None;
            self.backoff.reset();
            return Next::Follow(leader);
        }
        let vacant = *self.vacant.get_or_insert(now);
        let peers = || self.responsive(peers, now);
        let is_contested = peers().any(|it| matches!(it.role, Role::Candidate { .. }));
        let is_new = !all_tried && now < self.began + self.failover_after;
        if own.is_draining || is_contested || is_new {
            return Next::Wait(now + POLL_INTERVAL);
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
            Next::Campaign
        } else {
            Next::Wait(due.min(now + POLL_INTERVAL))
        }
    }

    /// Returns the leader with the highest epoch. An older one may not know yet that it was replaced.
    pub(crate) fn leader(&self, peers: &[Peer], now: Instant) -> Option<RunId> {
        let leading = self.responsive(peers, now).filter_map(|it| match &it.role {
            Role::Leader(leader) => Some((leader.epoch, it.id)),
            Role::Follower | Role::Candidate { .. } => None,
        });
        leading.max_by_key(|(epoch, _)| *epoch).map(|(_, id)| id)
    }

    fn responsive<'a>(&self, peers: &'a [Peer], now: Instant) -> impl Iterator<Item = &'a Status> {
        let is_responsive = move |it: &&Peer| now < it.last_seen + self.failover_after;
        peers.iter().filter(is_responsive).map(|it| &it.status)
    }

    /// Records that members still have a leader. The next pre-vote is delayed by an eighth of the
    /// time without a leader: a frozen leader's lease expires soon, but a partition may last.
    pub(crate) fn denied(&mut self, now: Instant) {
        let vacancy = now - self.vacant.unwrap_or(now);
        self.not_before = now + (vacancy / 8).clamp(POLL_INTERVAL, MAX_BACKOFF);
        self.last_polled = now;
    }

    /// Records that an attempt has ended, and backs off.
    pub(crate) fn failed(&mut self, random: u32, now: Instant) {
        self.not_before = now + self.backoff.next_jittered(random);
        // Time spent as a candidate must not be mistaken for a pause of this process.
        self.last_polled = now;
    }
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
            redis_port: None,
            label_format: None,
            tls_port: None,
            encrypt_links: Default::default(),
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

    /// A replica that polls every 50 ms of simulated time.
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

        /// Returns the time until the replica becomes a candidate, if `peers` do not change.
        fn stands_after(&mut self, peers: &[Peer]) -> Option<Duration> {
            let began = self.now;
            while self.now < began + 10 * AFTER {
                match self.next(peers) {
                    Next::Campaign => return Some(self.now - began),
                    Next::Wait(until) => self.now = until,
                    Next::Follow(_) => self.now += POLL_INTERVAL,
                }
            }
            None
        }

        fn peer(&self, id: u128, role: Role) -> Peer {
            Peer {
                status: status(id, role),
                last_seen: self.now,
            }
        }
    }

    #[test]
    fn oldest_replica_campaigns_first() {
        assert_eq!(Replica::new(1).stands_after(&[]), Some(Duration::ZERO));
        let mut second = Replica::new(2);
        let first = second.peer(1, Role::Follower);
        let after = second.stands_after(&[first]).unwrap();
        assert!((STEP..STEP + 2 * SPREAD).contains(&after), "{after:?}");
    }

    #[test]
    fn newest_leader_is_followed_until_it_times_out() {
        let mut replica = Replica::new(1);
        let leaders = [replica.peer(2, leads(5)), replica.peer(3, leads(6))];
        assert_eq!(replica.next(&leaders), Next::Follow(RunId(3)));
        assert_eq!(replica.stands_after(&leaders), Some(AFTER));
    }

    #[test]
    fn candidate_is_not_challenged() {
        let mut replica = Replica::new(1);
        let candidate = replica.peer(2, Role::Candidate { epoch: 1 });
        assert_eq!(
            replica.stands_after(&[candidate]),
            Some(AFTER),
            "the candidate has timed out by then"
        );
    }

    #[test]
    fn draining_replica_is_excluded_from_elections() {
        let mut replica = Replica::new(2);
        let mut first = replica.peer(1, Role::Follower);
        first.status.is_draining = true;
        assert_eq!(replica.next(&[first]), Next::Campaign);
        replica.own.is_draining = true;
        assert_eq!(replica.stands_after(&[]), None);
    }

    #[test]
    fn election_waits_for_untried_peers() {
        let mut replica = Replica::new(1);
        let (own, now) = (replica.own.clone(), replica.now);
        let next = replica.election.next(&own, &[], false, 0, now);
        assert_eq!(next, Next::Wait(now + POLL_INTERVAL));
    }

    #[test]
    fn own_pause_does_not_time_out_peers() {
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
    fn failed_attempts_back_off() {
        let mut replica = Replica::new(1);
        let mut waits = Vec::new();
        for _ in 0..3 {
            replica.election.failed(0, replica.now);
            waits.push(replica.stands_after(&[]).unwrap().as_millis());
        }
        assert_eq!(waits, [150, 300, 600]);
    }

    #[test]
    fn pre_vote_interval_grows_during_a_partition() {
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
