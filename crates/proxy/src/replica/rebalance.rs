//! Redistributes clients over the proxies after one of them is replaced.
//!
//! The clients of a lost proxy reconnect to those that are left, and would stay there. A TCP
//! connection cannot be moved, so a proxy with more than its share closes some. It picks only those
//! that it accepted while a peer was missing: their clients have most likely just shown that they
//! reconnect, and none is disturbed twice, even if it comes back to the same proxy.

use std::{
    collections::BTreeSet,
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use infinicache_connection::ShedRequest;
use infinicache_host::clock;
use infinicache_wire::RunId;
use tokio::time;
use tracing::info;

use super::state::Replica;

/// The interval between rounds of closing connections.
const ROUND: Duration = Duration::from_secs(1);
/// The maximum number of connections closed per round.
const PER_ROUND: usize = 20;

/// How much earlier a lost peer's clients may arrive than this replica detects the loss.
const DETECTION_DELAY: Duration = Duration::from_secs(3);

/// How long a load balancer may take to send connections to a peer that has become ready.
const LOAD_BALANCER_DELAY: Duration = Duration::from_secs(5);

/// How long rebalancing continues once the load balancer uses the new peer.
const DURATION: Duration = Duration::from_secs(300);

/// The peers that are not draining, each with its number of clients if it is ready.
type PeerClients = [(RunId, Option<usize>)];

/// A pure state machine that decides how many connections to close.
#[derive(Debug, Default)]
struct Rebalancer {
    present: BTreeSet<u128>,
    ready: BTreeSet<u128>,
    /// The time since which a peer has been missing.
    short_since: Option<Instant>,
    /// The period in which a connection must have been accepted to be eligible for closing.
    accepted: Option<RangeInclusive<Instant>>,
}

impl Rebalancer {
    /// Records which peers have left or become ready.
    fn observe(&mut self, peers: &PeerClients, now: Instant) {
        let present: BTreeSet<_> = peers.iter().map(|(id, _)| id.0).collect();
        let ready = peers.iter().filter(|(_, clients)| clients.is_some());
        let ready: BTreeSet<_> = ready.map(|(id, _)| id.0).collect();
        self.accepted.take_if(|it| now > *it.end() + DURATION);
        if !self.present.is_subset(&present) {
            let since = now.checked_sub(DETECTION_DELAY).unwrap_or(now);
            self.short_since.get_or_insert(since);
        }
        if !ready.is_subset(&self.ready)
            && let Some(since) = self.short_since.take()
        {
            let since = self.accepted.take().map_or(since, |it| *it.start());
            self.accepted = Some(since..=now + LOAD_BALANCER_DELAY);
        }
        (self.present, self.ready) = (present, ready);
    }

    /// Returns how many of this replica's `own` connections to close now, and which.
    fn surplus(
        &self,
        own: usize,
        peers: &PeerClients,
        now: Instant,
    ) -> Option<(usize, RangeInclusive<Instant>)> {
        let accepted = self.accepted.clone().filter(|it| now > *it.end())?;
        let others: Vec<usize> = peers.iter().filter_map(|(_, clients)| *clients).collect();
        let share = (own + others.iter().sum::<usize>()).div_ceil(others.len() + 1);
        (own > share + share / 10).then(|| ((own - share).min(PER_ROUND), accepted))
    }
}

/// Returns a task that closes surplus connections once they have been idle for `idle`.
pub(crate) fn run(replica: &Replica, idle: Duration) -> impl Future<Output = ()> + use<> {
    let (peers, shedder) = (replica.peers.clone(), replica.shedder.clone());
    async move {
        let (mut rebalancer, mut changes) = (Rebalancer::default(), peers.changes());
        let (mut next_round, mut was_shedding) = (clock::now(), false);
        loop {
            changes.mark_unchanged();
            let statuses = peers.connected().into_iter().map(|it| it.status);
            let staying = statuses.filter(|it| !it.is_draining);
            let clients: Vec<_> = staying.map(|it| (it.id, it.clients)).collect();
            let now = clock::now();
            rebalancer.observe(&clients, now);
            if now >= next_round {
                next_round = now + ROUND;
                let own = shedder.clients();
                let surplus = rebalancer.surplus(own, &clients, now);
                if !std::mem::replace(&mut was_shedding, surplus.is_some()) && was_shedding {
                    info!(
                        event = "rebalancing_clients",
                        clients = own,
                        "closing idle connections so that clients move to other proxies"
                    );
                }
                shedder.request(surplus.map(|(count, accepted)| ShedRequest {
                    count,
                    accepted,
                    idle,
                }));
            }
            let _ = time::timeout_at(next_round.into(), changes.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rebalancing_follows_replacement_at_bounded_rate() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut rebalancer = Rebalancer::default();
        let mut step = |seconds, own, peers: &PeerClients| {
            rebalancer.observe(peers, at(seconds));
            rebalancer.surplus(own, peers, at(seconds))
        };
        let (old, new) = (RunId(1), RunId(2));
        assert_eq!(step(0, 100, &[(old, Some(0))]), None);
        assert_eq!(step(50, 100, &[(old, Some(0))]), None, "no peer was lost");
        assert_eq!(step(60, 100, &[]), None);
        assert_eq!(step(70, 100, &[(new, None)]), None, "the peer is not ready");
        assert_eq!(
            step(80, 100, &[(new, Some(0))]),
            None,
            "the peer just became ready"
        );
        let accepted = at(60) - DETECTION_DELAY..=at(80) + LOAD_BALANCER_DELAY;
        let closes = |count| Some((count, accepted.clone()));
        assert_eq!(step(90, 100, &[(new, Some(0))]), closes(PER_ROUND));
        assert_eq!(step(91, 60, &[(new, Some(40))]), closes(10));
        assert_eq!(step(92, 55, &[(new, Some(45))]), None);
        assert_eq!(step(93, 1, &[(new, Some(0))]), None);
        assert_eq!(step(94, 100, &[]), None, "no other proxy is left");
        assert_eq!(step(500, 100, &[(new, None)]), None);
    }
}
