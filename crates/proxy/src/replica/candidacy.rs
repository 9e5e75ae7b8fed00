//! One attempt to become the leader, and the resulting term.
//!
//! Each term runs the proxy in its own runtime, so that none of its tasks outlive it.

use std::{
    net::SocketAddr,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::{clock, fail_point, isolated::isolated, watch};
use infinicache_platform::witness::Witness;
use infinicache_wire::control::ProxyStatus;
use tracing::warn;

use super::{
    state::{KnownLeader, Replica},
    status::{Leadership, Role, Status},
};
use crate::{
    NodeAddress, PoolSummary, PreVote, Term, TermStatus, lead, pre_vote, process::reachable,
};

/// How long members may take to reply to a pre-vote.
const PRE_VOTE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long there must be no leader before a replica proceeds with too few replies to its pre-vote.
const NO_QUORUM_WAIT: Duration = Duration::from_secs(5);

/// How long there must be no leader before a replica overrules a minority. Leases expire within one
/// ping interval of each other, and a member that rejects a wake is retried only after a backoff.
const MINORITY_WAIT: Duration = Duration::from_secs(1);

/// How long peers let a candidate recover, in addition to the time that there has been no leader.
/// Candidates that kept displacing each other would never reach `--node-dead-after`.
const CANDIDACY_TIMEOUT: Duration = Duration::from_secs(60);

/// A replica's record of the last leader, which may have been itself.
#[derive(Debug, Default)]
pub(crate) struct LastLeader {
    /// Its voters.
    pub(crate) members: Vec<NodeAddress>,
    pub(crate) pool: PoolSummary,
}

/// A replica's attempt to become the leader.
pub(crate) struct Candidacy<'a> {
    pub(crate) replica: &'a Replica,
    pub(crate) witness: &'a Arc<dyn Witness>,
    /// True if the witness had neither a leader nor members, so that it decides between candidates.
    pub(crate) is_released: bool,
}

impl Candidacy<'_> {
    /// Runs a pre-vote among the last leader's `members`, and returns whether this replica may
    /// become a candidate. There has been no leader since `vacant`.
    pub(crate) async fn passes_pre_vote(&self, members: &[NodeAddress], vacant: Instant) -> bool {
        if members.is_empty() || fail_point("pre_vote") {
            return true;
        }
        let vote = pre_vote(members, &self.replica.secret, PRE_VOTE_TIMEOUT).await;
        allows(vote, clock::now() - vacant)
    }

    /// Runs a term until it ends, updating `last` while this replica leads.
    ///
    /// # Errors
    ///
    /// Returns the reason if the proxy failed or had to step down.
    pub(crate) async fn run(&self, last: &mut LastLeader) -> anyhow::Result<()> {
        let replica = self.replica;
        let Some(ports) = replica.ports() else {
            return Ok(());
        };
        let redis = ports.redis[0].listener.local_addr()?;
        let tls_port = ports.tls_port()?;
        let status = watch::Sender::<TermStatus>::default();
        let mut term_status = status.subscribe();
        let mut peers = replica.peers.changes();
        let mut own = replica.own.subscribe();
        let proxies = watch::Sender::default();
        let term = Term {
            witness: self.witness.clone(),
            status,
            proxies: proxies.subscribe(),
            peer_format: replica.peers.common_format(),
            inherited: last.pool.clone(),
            shedder: replica.shedder.clone(),
            hot_cache: replica.hot_cache.clone(),
            store_metrics: replica.store_metrics.clone(),
        };
        let config = replica.options.term();
        let stop = replica.stop.clone().cancelled_owned();
        let work = async move { lead(config, ports, term, Box::pin(stop)).await };
        let mut running = pin!(isolated("term", Box::pin(work)));
        let turn_ends =
            clock::now() + CANDIDACY_TIMEOUT + replica.leader_history.vacancy().unwrap_or_default();
        let mut has_led = false;
        loop {
            term_status.mark_unchanged();
            peers.mark_unchanged();
            let now = term_status.borrow();
            has_led |= now.leads;
            if now.leads {
                last.members.clone_from(&now.members);
                last.pool.clone_from(&now.pool);
            }
            let is_candidate = !has_led && clock::now() < turn_ends;
            self.publish(&now, is_candidate, redis, tls_port);
            own.mark_unchanged();
            proxies.send_replace(self.proxies());
            // A draining leader ends its own term, once its clients have their replies.
            if !replica.stop.is_cancelled()
                && let Some(other) = self.successor(&now, is_candidate)
            {
                warn!(
                    epoch = now.epoch,
                    other, "ending the term: another replica is the leader or a newer candidate"
                );
                return Ok(());
            }
            tokio::select! {
                biased;
                ended = &mut running => return ended?,
                _ = term_status.changed() => {}
                _ = peers.changed() => {}
                _ = own.changed() => {}
            }
        }
    }

    /// Publishes the term's status to peers, the front and the admin port.
    fn publish(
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
            // It cannot serve requests, so let other replicas try.
            Role::Follower
        };
        // Without a lease, the gateway must be able to find another leader.
        replica.local.set_paused(!term.leads);
        // Stop the front from accepting before peers learn of the new leader. Their connections
        // must reach this replica's proxy, not its front.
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
        replica.set_leader(term.leads.then(|| KnownLeader {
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

    /// Returns the status of all replicas, sorted by peer address.
    fn proxies(&self) -> Vec<ProxyStatus> {
        let own = self.replica.own.borrow();
        let mut all = self.replica.peers.all();
        // A replica that is listed in its own `--peers` would appear twice.
        all.retain(|(_, status)| status.id != own.id);
        let address = self.replica.peers.address(own.id);
        all.push((address.unwrap_or(self.replica.options.peer_listen), own));
        all.sort_by_key(|(address, _)| *address);
        let row = |(address, status): &(SocketAddr, Status)| ProxyStatus {
            address: address.to_string(),
            role: status.role.kind(),
            is_draining: status.is_draining,
            counts: status.counts,
            id: Some(status.id.to_string()),
            redis_port: status.redis_port,
            tls_port: status.tls_port,
        };
        all.iter().map(row).collect()
    }

    /// Returns the epoch of a replica that takes precedence over this term, if any.
    fn successor(&self, term: &TermStatus, is_candidate: bool) -> Option<u64> {
        // If it has won at the witness, another candidate would have to wait for its record to expire.
        let persists = term.leads || is_candidate && self.is_released;
        let peers = self.replica.peers.connected();
        let takes_precedence = |status: &Status| match &status.role {
            Role::Leader(leader) if !term.leads || leader.epoch > term.epoch => Some(leader.epoch),
            Role::Candidate { epoch } if !persists && *epoch > term.epoch => Some(*epoch),
            _ => None,
        };
        // A peer that has been unresponsive for this long may have exited.
        let silent_since = clock::now().checked_sub(self.replica.options.failover_after);
        let peers = peers.iter().filter(|it| Some(it.last_seen) > silent_since);
        peers
            .into_iter()
            .find_map(|peer| takes_precedence(&peer.status))
    }
}

/// Returns whether `vote` lets a replica become a candidate after `vacancy` without a leader.
fn allows(vote: PreVote, vacancy: Duration) -> bool {
    if vote.is_won() {
        vote.is_unopposed() || vacancy >= MINORITY_WAIT
    } else {
        vote.is_unopposed() && vacancy >= NO_QUORUM_WAIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pre_vote_result_determines_the_wait() {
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
        assert_eq!(after(9, 3), Some(MINORITY_WAIT));
        assert_eq!(after(3, 0), Some(NO_QUORUM_WAIT));
        assert_eq!(after(3, 9), None);
    }
}
