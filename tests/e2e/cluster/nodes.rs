//! Lists the node processes of a cache and sends them signals.

use std::net::SocketAddr;

use infinicache_wire::{cache_report::CacheReport, control::NodeState};
use rustix::process::Signal;

use super::{Cluster, until};
use crate::processes::kill;

/// A snapshot of a node, as reported by the activator.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    /// The number of processes that have been started for it.
    pub(crate) started: u64,
    /// The processes that have not exited, oldest first.
    pub(crate) pids: Vec<u64>,
    /// The address at which the newest process accepts wakes.
    pub(crate) address: Option<SocketAddr>,
    /// True if the newest process accepts requests.
    pub(crate) serves: bool,
}

impl Cluster {
    /// Returns all nodes.
    pub(crate) async fn nodes(&self) -> Vec<Node> {
        let page = self.activator_page("/").await;
        let nodes = page["nodes"].as_array().unwrap().iter();
        nodes
            .map(|node| Node {
                name: node["name"].as_str().unwrap().to_owned(),
                started: node["started"].as_u64().unwrap(),
                pids: node["processes"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .filter_map(|process| process["pid"].as_u64())
                    .collect(),
                address: node["processes"]
                    .as_array()
                    .unwrap()
                    .last()
                    .and_then(|process| {
                        let address = process["address"].as_str()?;
                        address.parse().ok()
                    }),
                serves: node["state"] == "serving",
            })
            .collect()
    }

    /// Returns the nodes that have a process that accepts requests.
    pub(crate) async fn awake(&self) -> Vec<Node> {
        let mut nodes = self.nodes().await;
        nodes.retain(|node| node.serves);
        nodes
    }

    /// Returns the awake nodes that the proxy lists as active.
    ///
    /// A node that has only just started is not a member yet, so its failure would not be counted.
    pub(crate) async fn active_nodes(&self) -> Vec<Node> {
        let mut nodes = self.awake().await;
        let report: CacheReport = serde_json::from_str(&self.page("/report").await.1).unwrap();
        nodes.retain(|node| {
            let mut listed = report.nodes.iter();
            listed.any(|it| it.name == node.name && it.state == NodeState::Active)
        });
        nodes
    }

    /// Returns the node with this name.
    pub(crate) async fn node(&self, name: &str) -> Node {
        let nodes = self.nodes().await;
        nodes.into_iter().find(|node| node.name == name).unwrap()
    }

    /// Waits until each of the `killed` nodes is served by a new process.
    pub(crate) async fn until_woken_again(&self, killed: &[Node]) {
        for node in killed {
            until("a killed node is woken again", async || {
                let now = self.node(&node.name).await;
                let is_another = now.started > node.started && now.pids.last() != node.pids.last();
                (now.serves && is_another).then_some(())
            })
            .await;
        }
    }

    /// Waits until the processes of `nodes` have exited and their replacements accept requests.
    pub(crate) async fn until_left(&self, nodes: &[Node]) {
        for node in nodes {
            until("a replaced process exits", async || {
                let now = self.node(&node.name).await;
                let has_exited = node.pids.iter().all(|pid| !now.pids.contains(pid));
                (has_exited && now.serves).then_some(())
            })
            .await;
        }
    }

    /// Returns the sum of the metric `infinicache_node_{name}` over the nodes that respond.
    pub(crate) async fn total_of_nodes(&self, name: &str) -> f64 {
        self.sum_on_nodes(&format!("infinicache_node_{name}")).await
    }

    /// Returns the sum of a metric over the nodes that respond.
    pub(crate) async fn sum_on_nodes(&self, name: &str) -> f64 {
        let mut total = 0.0;
        for address in self.awake().await.iter().filter_map(|node| node.address) {
            if let Ok((_, page)) =
                infinicache::http::get(address, "/metrics", super::WAIT_TIMEOUT).await
            {
                let metrics =
                    crate::exposition::Metrics::parse(&String::from_utf8_lossy(&page)).unwrap();
                total += metrics.total(name);
            }
        }
        total
    }
}

impl Node {
    /// Sends SIGKILL to all its processes.
    pub(crate) fn kill(&self) {
        self.pids.iter().for_each(|pid| kill(*pid, Signal::KILL));
    }

    /// Sends SIGTERM to all its processes.
    pub(crate) fn terminate(&self) {
        self.pids.iter().for_each(|pid| kill(*pid, Signal::TERM));
    }

    /// Sends SIGSTOP to all its processes.
    pub(crate) fn freeze(&self) {
        self.pids.iter().for_each(|pid| kill(*pid, Signal::STOP));
    }

    /// Sends SIGCONT to all its processes.
    pub(crate) fn thaw(&self) {
        self.pids.iter().for_each(|pid| kill(*pid, Signal::CONT));
    }
}
