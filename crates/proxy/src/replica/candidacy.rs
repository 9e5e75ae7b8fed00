//! One try to lead, and the term that comes of it.
//!
//! The term is a run of the proxy in a runtime of its own: nothing of it is left when it is over.

use std::{
    net::{Ipv4Addr, SocketAddr},
    pin::pin,
    time::{Duration, Instant},
};

use infinicache_host::{clock, fail_point, isolated::isolated, watch};
use infinicache_wire::control::ProxyStatus;
use tracing::warn;

use super::{
    state::{KnownLeader, Replica},
    status::{Leadership, Role, Status},
};
use crate::{NodeAddress, PoolSummary, PreVote, Term, TermStatus, lead, pre_vote};

/// How long members may take to say whether they hear from a leader.
const ASKING: Duration = Duration::from_millis(500);

/// For how long there has to be no leader before one tries that members cannot agree to, as too few
/// of them answer.
const HOPELESS: Duration = Duration::from_secs(5);

/// For how long there has to be no leader before one tries against a minority. Leases end within a ping
/// of each other, and a member that refuses its wake is asked again only after a back-off.
const LAST_LEASES: Duration = Duration::from_secs(1);

/// How long others leave a candidate to find out what there is, besides the time for which there has
/// been no leader. Candidates that kept displacing each other would never reach `--node-dead-after`.
const CANDIDACY: Duration = Duration::from_secs(60);

/// What a replica knows of the last leader, which may have been itself.
#[derive(Debug, Default)]
pub(crate) struct LastLeader {
    /// Its voters.
    pub(crate) members: Vec<NodeAddress>,
    pub(crate) pool: PoolSummary,
}

/// A try of a replica.
pub(crate) struct Candidacy<'a> {
    pub(crate) replica: &'a Replica,
}

impl Candidacy<'_> {
    /// Whether no other replica can lead, as far as the members of the last leader say. There has been
    /// none since `vacant`.
    pub(crate) async fn may_stand(&self, members: &[NodeAddress], vacant: Instant) -> bool {
        if members.is_empty() || fail_point("pre_vote") {
            return true;
        }
        let vote = pre_vote(members, &self.replica.secret, ASKING).await;
        allows(vote, clock::now() - vacant)
    }

    /// Runs a term to its end. `last` is kept up to date while it leads.
    ///
    /// # Errors
    ///
    /// Why it had to end.
    pub(crate) async fn run(&self, last: &mut LastLeader) -> anyhow::Result<()> {
        let replica = self.replica;
        let Some(ports) = replica.ports() else {
            return Ok(());
        };
        let redis = ports.redis[0].listener.local_addr()?;
        let tls_port = ports.tls_port()?;
        let status = watch::Sender::<TermStatus>::default();
        let mut told = status.subscribe();
        let mut peers = replica.peers.changes();
        let mut own = replica.own.subscribe();
        let proxies = watch::Sender::default();
        let term = Term {
            witness: replica.witness.clone(),
            status,
            proxies: proxies.subscribe(),
            inherited: last.pool.clone(),
            shedder: replica.shedder.clone(),
        };
        let config = replica.options.term();
        let stop = replica.stop.clone().cancelled_owned();
        let work = async move { lead(config, ports, term, Box::pin(stop)).await };
        let mut running = pin!(isolated("term", Box::pin(work)));
        let turn_ends = clock::now() + CANDIDACY + replica.metrics.vacancy().unwrap_or_default();
        let mut has_led = false;
        loop {
            told.mark_unchanged();
            peers.mark_unchanged();
            let now = told.borrow();
            has_led |= now.leads;
            if now.leads {
                last.members.clone_from(&now.members);
                last.pool.clone_from(&now.pool);
            }
            let is_candidate = !has_led && clock::now() < turn_ends;
            self.tell(&now, is_candidate, redis, tls_port);
            own.mark_unchanged();
            proxies.send_replace(self.proxies());
            // One that goes ends by itself, once its clients have their replies.
            if !replica.stop.is_cancelled()
                && let Some(other) = self.successor(&now)
            {
                warn!(
                    epoch = now.epoch,
                    other, "another replica leads, or is about to"
                );
                return Ok(());
            }
            tokio::select! {
                biased;
                ended = &mut running => return ended?,
                _ = told.changed() => {}
                _ = peers.changed() => {}
                _ = own.changed() => {}
            }
        }
    }

    /// Peers, clients and operators hear what becomes of the term.
    fn tell(
        &self,
        term: &TermStatus,
        is_candidate: bool,
        redis: SocketAddr,
        tls_port: Option<u16>,
    ) {
        let replica = self.replica;
        let role = if term.leads {
            let url = |it: &NodeAddress| (it.name.clone(), it.url.to_string());
            let node = |it: &NodeAddress| format!("{}/{}={}", it.class, it.name, it.url);
            Role::Leader(Leadership {
                epoch: term.epoch,
                redis_port: redis.port(),
                tls_port,
                members: term.members.iter().map(url).collect(),
                nodes: Some(term.pool.nodes.iter().map(node).collect()),
                keys: term.pool.keys,
            })
        } else if is_candidate {
            Role::Candidate { epoch: term.epoch }
        } else {
            // It may not answer: others may try whether they can.
            Role::Follower
        };
        // Before peers hear that this one leads: their fronts come for its proxy, not for its own front.
        replica.accepts.send_if_modified(|accepts| {
            let is_changed = *accepts == term.leads;
            *accepts = !term.leads;
            is_changed
        });
        replica.own.send_if_modified(|own| {
            let is_new = own.role != role;
            own.role = role;
            is_new
        });
        replica.know(term.leads.then(|| KnownLeader {
            epoch: term.epoch,
            redis: reachable(redis),
            tls_port,
        }));
        replica.term_pages.send_if_modified(|pages| {
            let is_new = pages.is_none() && term.admin.is_some();
            if is_new {
                pages.clone_from(&term.admin);
            }
            is_new
        });
    }

    /// All replicas, by where they hear each other.
    fn proxies(&self) -> Vec<ProxyStatus> {
        let own = self.replica.own.borrow();
        let mut all = self.replica.peers.all();
        // It hears itself if it is among its `--peers`.
        all.retain(|(_, status)| status.id != own.id);
        let address = self.replica.peers.address(own.id);
        all.push((address.unwrap_or(self.replica.options.peer_listen), own));
        all.sort_by_key(|(address, _)| *address);
        let row = |(address, status): &(SocketAddr, Status)| ProxyStatus {
            address: address.to_string(),
            role: status.role.kind(),
            is_draining: status.is_draining,
            counts: status.counts,
        };
        all.iter().map(row).collect()
    }

    /// The epoch of a replica that comes before this term, if there is one.
    fn successor(&self, term: &TermStatus) -> Option<u64> {
        let peers = self.replica.peers.heard();
        let comes_before = |status: &Status| match &status.role {
            Role::Leader(leader) if !term.leads || leader.epoch > term.epoch => Some(leader.epoch),
            Role::Candidate { epoch } if !term.leads && *epoch > term.epoch => Some(*epoch),
            _ => None,
        };
        // One that was silent for that long may have ended.
        let silent_since = clock::now().checked_sub(self.replica.options.failover_after);
        let peers = peers.iter().filter(|it| Some(it.heard) > silent_since);
        peers
            .into_iter()
            .find_map(|peer| comes_before(&peer.status))
    }
}

/// Whether a pre-vote lets a replica try that has known no leader for `vacancy`.
fn allows(vote: PreVote, vacancy: Duration) -> bool {
    if vote.is_won() {
        vote.is_unopposed() || vacancy >= LAST_LEASES
    } else {
        vote.is_unopposed() && vacancy >= HOPELESS
    }
}

/// Where a port of this machine is reached from here.
fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_waits_for_the_last_leases_but_not_for_ever() {
        let after = |granted, denied| {
            let vote = PreVote {
                asked: 12,
                granted,
                denied,
            };
            (0..60)
                .map(Duration::from_secs)
                .find(|vacancy| allows(vote, *vacancy))
        };
        assert_eq!(after(9, 0), Some(Duration::ZERO));
        assert_eq!(after(9, 3), Some(LAST_LEASES));
        assert_eq!(after(3, 0), Some(HOPELESS));
        assert_eq!(after(3, 9), None);
    }
}
