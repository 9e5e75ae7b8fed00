//! The state of each node, derived from its Knative Service, its revisions and its pods.

use infinicache_wire::NodeClass;
use kube::{ResourceExt, api::DynamicObject};

use super::{Observed, PodSeen, condition, is_observed};
use crate::{
    kinds::Kind,
    names::{Names, is_in_pool},
};

/// Seconds that a node may take to start before it counts as stuck.
pub const START_SECONDS: i64 = 120;

/// Seconds that a running pod may be unready before its node counts as unreachable.
const UNREADY_SECONDS: i64 = 30;

/// A node whose Service exists and is not being deleted.
#[derive(Clone)]
pub struct NodeSeen<'a> {
    /// Its class.
    pub class: NodeClass,
    /// Its number within the class.
    pub number: usize,
    /// Its name.
    pub name: String,
    /// Its Knative Service.
    pub live: &'a DynamicObject,
    /// Its pods, including terminating ones.
    pub pods: Vec<&'a PodSeen>,
    observed: &'a Observed,
}

/// Why a node cannot take chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// Its pod does not start. A new node would probably have the same problem.
    CannotStart,
    /// Its pod ran, and is no longer ready: its host is probably down.
    Unreachable,
}

impl Observed {
    /// Returns the nodes of all classes, in the order of their numbers.
    pub fn nodes(&self, names: &Names) -> Vec<NodeSeen<'_>> {
        let services = self.of_kind(Kind::NODE);
        let mut nodes: Vec<_> = services
            .filter(|live| live.metadata.deletion_timestamp.is_none())
            .filter_map(|live| {
                let name = live.name_any();
                let (class, number) = names.node_number(&name)?;
                let is_own = |pod: &&PodSeen| pod.node.as_ref() == Some(&name);
                Some(NodeSeen {
                    class,
                    number,
                    pods: self.pods.iter().filter(is_own).collect(),
                    name,
                    live,
                    observed: self,
                })
            })
            .collect();
        nodes.sort_by_key(|node| node.number);
        nodes
    }
}

impl<'a> NodeSeen<'a> {
    /// Returns the seconds since its Service was created.
    pub fn age(&self) -> i64 {
        self.observed.age(self.live)
    }

    /// Whether it has the label by which the proxies find it.
    pub fn is_in_pool(&self) -> bool {
        is_in_pool(self.live.labels())
    }

    /// Whether it has a pod that is ready and not terminating.
    pub fn is_awake(&self) -> bool {
        self.staying_pods().any(|pod| pod.ready)
    }

    /// Whether it has pods that are not terminating, and none of them is ready.
    pub fn is_pending(&self) -> bool {
        self.staying_pods().next().is_some() && !self.is_awake()
    }

    /// Whether any of its revisions has been ready. If none has, it cannot hold chunks.
    pub fn was_ready(&self) -> bool {
        self.ready_name().is_some()
    }

    /// Whether its current template has not been ready yet.
    pub fn has_pending_revision(&self) -> bool {
        !is_observed(self.live) || !self.was_ready() || self.latest_name() != self.ready_name()
    }

    /// Whether a pod of an earlier revision is being replaced.
    pub fn is_being_replaced(&self) -> bool {
        self.was_ready() && (self.has_pending_revision() || self.has_old_pod())
    }

    /// Whether its current template is ready, and no pod of an earlier one is left.
    pub fn is_settled(&self) -> bool {
        self.has_condition("Ready", "True") && is_observed(self.live) && !self.has_old_pod()
    }

    /// Whether Knative has marked its latest revision as failed.
    pub fn has_failed(&self) -> bool {
        is_observed(self.live) && self.has_condition("ConfigurationsReady", "False")
    }

    /// Returns the revision of its current template.
    pub fn latest_revision(&self) -> Option<&'a DynamicObject> {
        self.revision(self.latest_name()?)
    }

    /// Returns the revision that Knative routes to.
    pub fn ready_revision(&self) -> Option<&'a DynamicObject> {
        self.revision(self.ready_name()?)
    }

    /// Returns the pods of its current template.
    pub fn latest_pods(&self) -> impl Iterator<Item = &'a PodSeen> {
        let pods = self.pods.iter().copied();
        pods.filter(|pod| Some(&*pod.revision) == self.latest_name())
    }

    /// Returns why it cannot take chunks, if that has lasted too long to be a normal start.
    pub fn outage(&self) -> Option<Outage> {
        if self.is_awake() {
            return None;
        }
        if !self.was_ready() {
            return (self.age() >= START_SECONDS).then_some(Outage::CannotStart);
        }
        if !self.is_pending() {
            let has_failed = self.has_condition("Ready", "False");
            return has_failed.then_some(Outage::CannotStart);
        }
        let unready_for = |seconds| {
            let mut pods = self.staying_pods();
            pods.all(|pod| self.observed.seconds_since(pod.since) >= seconds)
        };
        let has_run = |pod: &PodSeen| pod.running && pod.trouble.is_none();
        if self.staying_pods().all(has_run) {
            unready_for(UNREADY_SECONDS).then_some(Outage::Unreachable)
        } else {
            unready_for(START_SECONDS).then_some(Outage::CannotStart)
        }
    }

    /// A pod that was never scheduled holds nothing, so it does not count.
    fn has_old_pod(&self) -> bool {
        let mut pods = self.pods.iter();
        pods.any(|pod| Some(&*pod.revision) != self.latest_name() && !pod.is_unschedulable())
    }

    fn staying_pods(&self) -> impl Iterator<Item = &'a PodSeen> {
        self.pods.iter().copied().filter(|pod| !pod.leaving)
    }

    fn has_condition(&self, name: &str, status: &str) -> bool {
        condition(self.live, name).is_some_and(|it| it.status == status)
    }

    fn revision(&self, name: &str) -> Option<&'a DynamicObject> {
        let mut revisions = self.observed.revisions.iter();
        revisions.find(|it| it.metadata.name.as_deref() == Some(name))
    }

    /// Returns the name of the revision of its current template.
    pub fn latest_name(&self) -> Option<&'a str> {
        self.live.data["status"]["latestCreatedRevisionName"].as_str()
    }

    /// Returns the name of the revision that Knative routes to.
    pub fn ready_name(&self) -> Option<&'a str> {
        self.live.data["status"]["latestReadyRevisionName"].as_str()
    }
}
