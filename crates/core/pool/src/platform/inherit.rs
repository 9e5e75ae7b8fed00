//! Inherits the previous leader's nodes, so that a takeover works while Kubernetes is unreachable.
//!
//! That list may be stale, so it is trusted only for where to send wakes. It has no information on
//! pods: it never causes a member to be declared lost, or recovery to find the pool empty. The
//! first observation replaces it.

use infinicache_membership::prepare::Pods;

use super::observe::PlatformObserver;
use crate::{node::list::NodeList, settings::NodeAddress};

impl PlatformObserver {
    /// Adds the previous leader's nodes. Call this before starting to watch Kubernetes.
    pub fn inherit(&self, nodes: &[NodeAddress]) {
        if nodes.is_empty() {
            return;
        }
        for address in nodes {
            if self.nodes.find(&address.name).is_none() {
                self.nodes.add(address.clone());
            }
        }
        self.shortage.set_pool_size(self.nodes.classes());
        self.prepare.set_expected(self.nodes.listed(), Pods::new());
        self.platform.inherit();
    }
}

impl NodeList {
    /// Returns the nodes for the next leader to inherit: those that have a member or can start one.
    pub fn for_successor(&self) -> Vec<NodeAddress> {
        let is_useful = |index: &usize| {
            let node = self.at(*index);
            let state = node.state();
            state.lifecycle.current().is_some() || (state.listed && state.ready)
        };
        let nodes = (0..self.all().len()).filter(is_useful);
        nodes.map(|index| self.address(index)).collect()
    }
}
