//! The nodes that the previous leader knew, for a takeover while the platform does not answer.
//!
//! That list may be out of date, so it is trusted only for where to send wakes. It says nothing about
//! pods: no member counts as gone because of it, and no recovery ends empty on it. The first
//! observation replaces it.

use infinicache_membership::prepare::Pods;

use super::observe::PlatformObserver;
use crate::{node::list::NodeList, settings::NodeAddress};

impl PlatformObserver {
    /// Adds the nodes of the previous leader. To be called before the platform is watched.
    pub fn inherit(&self, nodes: &[NodeAddress]) {
        if nodes.is_empty() {
            return;
        }
        for address in nodes {
            if self.nodes.find(&address.name).is_none() {
                self.nodes.add(address.clone());
            }
        }
        self.shortage.admit(self.nodes.classes());
        self.prepare.set_expected(self.nodes.listed(), Pods::new());
        self.platform.inherit();
    }
}

impl NodeList {
    /// Returns the nodes for the next leader to inherit: those that have a member or can start one.
    pub fn for_successor(&self) -> Vec<NodeAddress> {
        let is_of_use = |index: &usize| {
            let node = self.at(*index);
            let state = node.state();
            state.lifecycle.current().is_some() || (state.listed && state.ready)
        };
        let nodes = (0..self.all().len()).filter(is_of_use);
        nodes.map(|index| self.address(index)).collect()
    }
}
