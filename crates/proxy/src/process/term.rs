//! The term of a replica: what it gives to the proxy that it runs while it leads, and hears of it.

use std::{sync::Arc, time::Duration};

use axum::Router;
use infinicache_cache::Cache;
use infinicache_connection::Shedder;
use infinicache_host::watch;
use infinicache_platform::witness::Witness;
use infinicache_pool::{NodeAddress, Nodes, StepDown, voters};
use infinicache_wire::control::ProxyStatus;
use tokio::time;

/// For how long a term goes on at least after a node has followed a later one: a replica that is cut
/// off, and tries again and again, shall not have the leader change all the time.
const FENCED: Duration = Duration::from_secs(10);

/// What a replica gives to a run of the proxy.
#[derive(Debug)]
pub struct Term {
    /// Who says which replica leads where there are no members.
    pub witness: Arc<dyn Witness>,
    /// What the replica hears of the run.
    pub status: watch::Sender<TermStatus>,
    /// The replicas that there are.
    pub proxies: watch::Receiver<Vec<ProxyStatus>>,
    /// What the replica last heard from a leader.
    pub inherited: PoolSummary,
    /// The replica's client connections.
    pub shedder: Shedder,
}

/// What a leader tells the other replicas, so that one of them can take over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolSummary {
    /// The nodes, for when the platform cannot list them.
    pub nodes: Vec<NodeAddress>,
    /// The number of keys, to count those that vanish with the leader.
    pub keys: Option<u64>,
}

/// What becomes of a run.
#[derive(Clone, Debug, Default)]
pub struct TermStatus {
    /// Later runs have higher ones.
    pub epoch: u64,
    /// Whether it leads: it knows what there is, and may answer.
    pub leads: bool,
    /// Where its voters are woken, which can tell whom they follow.
    pub members: Vec<NodeAddress>,
    /// What its successor inherits.
    pub pool: PoolSummary,
    /// The pages for operators.
    pub admin: Option<Router>,
}

impl Term {
    /// Tells the replica what is so now.
    pub(super) fn report(&self, nodes: &Nodes, cache: &Cache) {
        let status = (cache.epoch(), cache.is_open().is_ok());
        // A pre-vote is a wake: it would start a new pod for each node that is about to stop.
        let members = voters(nodes.membership())
            .into_iter()
            .filter(|it| !(it.is_draining() && it.memory.is_empty()))
            .map(|it| nodes.list().address(it.node));
        let members: Vec<NodeAddress> = members.collect();
        let pool = PoolSummary {
            nodes: nodes.list().for_successor(),
            keys: Some(cache.key_count()),
        };
        self.status.send_if_modified(|told| {
            let is_same =
                (told.epoch, told.leads) == status && told.members == members && told.pool == pool;
            told.pool = pool;
            (told.epoch, told.leads) = status;
            told.members = members;
            !is_same
        });
    }
}

/// Ends a term that a candidate has fenced without taking over. It could answer on, but never change
/// its view again; the next one has a higher epoch than both.
pub(super) async fn end_when_fenced(nodes: Nodes) {
    while !nodes.lease().is_fenced() {
        time::sleep(FENCED).await;
    }
    time::sleep(FENCED).await;
    nodes.termination().end(StepDown::OtherLeader);
}
