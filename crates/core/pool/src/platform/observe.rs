//! Applies observations of Kubernetes to the pool.
//!
//! Each observation is a full snapshot, and applying it is idempotent. It stays in effect until the
//! next one arrives.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use infinicache_membership::prepare::Pods;
use infinicache_platform::{Observation, ObservedService};
use tracing::{info, warn};

use super::observed_state::ObservedPlatform;
use crate::{
    health::departures::Departures,
    leadership::prepare_phase::PreparePhase,
    member::Member,
    members::Members,
    node::{
        list::{NodeEntry, NodeList},
        shortage::Shortage,
    },
    settings::NodeAddress,
};

/// The component that applies Kubernetes observations to the pool.
#[derive(Debug)]
pub struct PlatformObserver {
    pub(crate) platform: Arc<ObservedPlatform>,
    pub(crate) nodes: Arc<NodeList>,
    pub(crate) members: Arc<Members>,
    pub(crate) departures: Arc<Departures>,
    pub(crate) prepare: Arc<PreparePhase>,
    pub(crate) shortage: Arc<Shortage>,
}

impl PlatformObserver {
    /// Applies a snapshot of the pool's services and pods.
    ///
    /// New nodes are added. The members of removed nodes and of terminating pods are drained.
    pub fn observe(&self, seen: Observation) {
        for (name, service) in &seen.services {
            self.sync_service(name, service);
        }
        self.unlist_others(&seen.services);
        let listed = self.nodes.listed();
        self.shortage.set_pool_size(self.nodes.classes());
        let pods = pods_by_node(&seen, self.platform.fixed());
        self.prepare.set_expected(listed, pods);
        self.platform.set(seen, listed);
        for member in self.members.all() {
            self.sync_member(&member);
        }
    }

    /// Updates a member and its node from the last observation of its pod.
    pub(crate) fn sync_member(&self, member: &Arc<Member>) {
        self.sync_pod(member);
        let node = self.nodes.at(member.node);
        let mut state = node.state();
        if state.lifecycle.current_if(member.id).is_some() {
            state.site = member.site();
        }
    }

    fn sync_pod(&self, member: &Arc<Member>) {
        let node = self.nodes.at(member.node);
        let pod = self.platform.pod(member);
        let Some(pod) = pod.filter(|pod| *pod.node == *node.name) else {
            return;
        };
        member.update_site(&pod.site);
        member.set_urgent(pod.is_urgent);
        // A member that was lost and has reconnected is current again, so its lifecycle must be
        // marked as draining again.
        let stays = || {
            let mut state = node.state();
            let current = state.lifecycle.current_if(member.id);
            current.is_some_and(|it| !it.is_draining())
        };
        if pod.leaving && (!member.is_draining() || stays()) {
            self.departures.start_draining(member, "pod is terminating");
        }
    }

    fn sync_service(&self, name: &str, seen: &ObservedService) {
        if self.platform.fixed().contains(name) {
            return;
        }
        let Some(index) = self.nodes.find(name) else {
            return self.add_node(name, seen);
        };
        let node = self.nodes.at(index);
        {
            let mut state = node.state();
            state.class = seen.class;
            state.configure_capacity(seen.capacity);
            self.nodes.record_class(seen.class);
            if !state.listed {
                info!(node = name, url = %seen.url, "node was added to the pool again");
            } else if state.url != seen.url {
                info!(node = name, url = %seen.url, "node URL changed");
            } else if state.ready != seen.ready {
                info!(node = name, ready = seen.ready, "node readiness changed");
            } else {
                return;
            }
            state.listed = true;
            state.ready = seen.ready;
            state.url.clone_from(&seen.url);
        }
        node.notify();
    }

    fn add_node(&self, name: &str, seen: &ObservedService) {
        let address = NodeAddress {
            name: name.to_owned(),
            class: seen.class,
            capacity: seen.capacity,
            url: seen.url.clone(),
        };
        if !self.nodes.add(address) {
            return warn!(
                node = name,
                "cannot add node: the limit on distinct node names is reached"
            );
        }
        if let Some(index) = self.nodes.find(name) {
            self.nodes.at(index).state().ready = seen.ready;
        }
        info!(node = name, url = %seen.url, ready = seen.ready, "node was added to the pool");
    }

    /// Unlists and drains the discovered nodes that are not in `services`.
    fn unlist_others(&self, services: &BTreeMap<String, ObservedService>) {
        for (index, node) in self.nodes.all().iter().enumerate() {
            let is_kept =
                services.contains_key(&*node.name) || self.platform.fixed().contains(&*node.name);
            if is_kept || !std::mem::replace(&mut node.state().listed, false) {
                continue;
            }
            info!(node = %node.name, "node was removed from the pool");
            self.drain_node(index, node);
        }
    }

    fn drain_node(&self, index: usize, node: &NodeEntry) {
        for member in self.members.all() {
            if member.node == index && !member.is_draining() {
                self.departures
                    .start_draining(&member, "node was removed from the pool");
            }
        }
        node.notify();
    }
}

/// Returns the pods of each node that is not in `fixed`, or nothing if the list of pods is
/// incomplete.
fn pods_by_node(seen: &Observation, fixed: &BTreeSet<String>) -> Pods {
    if !seen.all_pods {
        return Pods::new();
    }
    let names = seen.services.keys().filter(|name| !fixed.contains(*name));
    let mut by_node: Pods = names.map(|name| (name.clone(), BTreeSet::new())).collect();
    for (name, pod) in &seen.pods {
        if let Some(pods) = by_node.get_mut(&pod.node) {
            pods.insert(name.clone());
        }
    }
    by_node
}
