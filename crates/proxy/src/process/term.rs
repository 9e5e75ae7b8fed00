//! The interface between a replica and the proxy that it runs for one term.

use std::{sync::Arc, time::Duration};

use axum::Router;
use infinicache_cache::{Cache, Closed};
use infinicache_connection::Shedder;
use infinicache_engine::HotCache;
use infinicache_host::watch;
use infinicache_platform::witness::Witness;
use infinicache_pool::{NodeAddress, Nodes, StepDown};
use infinicache_store::StoreMetrics;
use infinicache_wire::control::ProxyStatus;
use tokio::time;

/// The minimum time that a term continues after a node has followed a newer leader. It keeps a
/// partitioned replica that retries constantly from causing constant failovers.
const FENCED_GRACE: Duration = Duration::from_secs(10);

/// The resources that a replica provides to the proxy for one term.
#[derive(Debug)]
pub struct Term {
    /// The witness, which decides who leads when there are no members.
    pub witness: Arc<dyn Witness>,
    /// The channel on which the proxy reports its status to the replica.
    pub status: watch::Sender<TermStatus>,
    /// The status of all replicas.
    pub proxies: watch::Receiver<Vec<ProxyStatus>>,
    /// The newest label format that all other replicas can recover.
    pub peer_format: watch::Receiver<u8>,
    /// The last summary that the replica received from a leader.
    pub inherited: PoolSummary,
    /// The replica's client connections.
    pub shedder: Shedder,
    /// The replica's hot cache, which stays valid when its role changes.
    pub hot_cache: HotCache,
    /// The replica's counters of store and origin traffic, which continue when its role changes.
    pub store_metrics: StoreMetrics,
}

/// The state that a leader shares with the other replicas, so that one of them can take over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolSummary {
    /// The nodes, in case Kubernetes cannot list them.
    pub nodes: Vec<NodeAddress>,
    /// The number of keys, used to count those lost in a failover.
    pub keys: Option<u64>,
    /// True if there are no members, so that a successor need not wake any node.
    pub is_asleep: bool,
}

/// The status of a term.
#[derive(Clone, Debug, Default)]
pub struct TermStatus {
    /// The term's epoch. Newer leaders have higher epochs.
    pub epoch: u64,
    /// True if recovery is complete and the proxy may serve requests, or is about to again after
    /// members have left.
    pub leads: bool,
    /// The addresses of the voters, which a candidate queries in its pre-vote.
    pub members: Vec<NodeAddress>,
    /// The state that the next leader inherits.
    pub pool: PoolSummary,
    /// The routes of the admin port.
    pub admin: Option<Router>,
}

impl Term {
    /// Publishes the current status to the replica.
    pub(super) fn report(&self, nodes: &Nodes, cache: &Cache) {
        let leads = match cache.check_open() {
            Ok(()) => true,
            Err(Closed::NoLease) => nodes.lease().is_in_transition(),
            Err(Closed::Loading) => false,
        };
        let status = (cache.epoch(), leads);
        // A pre-vote is a wake: it would start a new pod for each node that is about to stop.
        let members = nodes
            .membership()
            .voters()
            .into_iter()
            .filter(|it| !(it.is_draining() && it.memory.is_empty()))
            .map(|it| nodes.list().address(it.node));
        let members: Vec<NodeAddress> = members.collect();
        let pool = PoolSummary {
            nodes: nodes.list().for_successor(),
            keys: Some(cache.key_count()),
            is_asleep: members.is_empty(),
        };
        self.status.send_if_modified(|reported| {
            let is_same = (reported.epoch, reported.leads) == status
                && reported.members == members
                && reported.pool == pool;
            reported.pool = pool;
            (reported.epoch, reported.leads) = status;
            reported.members = members;
            !is_same
        });
    }
}

/// Ends a term that a candidate has fenced without taking over. The leader could keep serving, but
/// could never change its view again. The next term gets a higher epoch than both.
pub(super) async fn end_when_fenced(nodes: Nodes) {
    while !nodes.lease().is_fenced() {
        time::sleep(FENCED_GRACE).await;
    }
    time::sleep(FENCED_GRACE).await;
    nodes.termination().end(StepDown::OtherLeader);
}
