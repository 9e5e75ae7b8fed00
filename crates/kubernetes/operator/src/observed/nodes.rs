//! The state of each node, derived from its Knative Service, its revisions and its pods.

use infinicache_wire::NodeClass;
use kube::{ResourceExt, api::DynamicObject};

use super::{Observed, ObservedPod, condition, is_observed};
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
pub struct ObservedNode<'a> {
    /// The node class.
    pub class: NodeClass,
    /// The node's number within its class.
    pub number: usize,
    /// The node name.
    pub name: String,
    /// The node's Knative Service.
    pub live: &'a DynamicObject,
    /// The node's pods, including terminating ones.
    pub pods: Vec<&'a ObservedPod>,
    observed: &'a Observed,
}

/// The reason why a node cannot store chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The pod does not start. A new node would probably have the same problem.
    CannotStart,
    /// The pod ran but is no longer ready, so its host is probably down.
    Unreachable,
}

impl Observed {
    /// Returns the nodes of all classes, in the order of their numbers.
    pub fn nodes(&self, names: &Names) -> Vec<ObservedNode<'_>> {
        let services = self.of_kind(Kind::NODE);
        let mut nodes: Vec<_> = services
            .filter(|live| live.metadata.deletion_timestamp.is_none())
            .filter_map(|live| {
                let name = live.name_any();
                let (class, number) = names.node_number(&name)?;
                let is_own = |pod: &&ObservedPod| pod.node.as_ref() == Some(&name);
                Some(ObservedNode {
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

impl<'a> ObservedNode<'a> {
    /// Returns the age of the node's Service in seconds.
    pub fn age(&self) -> i64 {
        self.observed.age(self.live)
    }

    /// Returns whether the node has the label by which proxies discover it.
    pub fn is_in_pool(&self) -> bool {
        is_in_pool(self.live.labels())
    }

    /// Returns whether the node has a pod that is ready and not terminating.
    pub fn is_awake(&self) -> bool {
        self.staying_pods().any(|pod| pod.ready)
    }

    /// Returns whether the node has non-terminating pods, none of which is ready.
    pub fn is_pending(&self) -> bool {
        self.staying_pods().next().is_some() && !self.is_awake()
    }

    /// Returns whether any revision has ever been ready. If not, the node cannot hold chunks.
    pub fn was_ready(&self) -> bool {
        self.ready_name().is_some()
    }

    /// Returns whether the current template has not become ready yet.
    pub fn has_pending_revision(&self) -> bool {
        !is_observed(self.live) || !self.was_ready() || self.latest_name() != self.ready_name()
    }

    /// Returns whether a pod of an earlier revision is being replaced.
    pub fn is_being_replaced(&self) -> bool {
        self.was_ready() && (self.has_pending_revision() || self.has_old_pod())
    }

    /// Returns whether the current template is ready and no pod of an earlier one remains.
    pub fn is_settled(&self) -> bool {
        self.has_condition("Ready", "True") && is_observed(self.live) && !self.has_old_pod()
    }

    /// Returns whether Knative has marked the latest revision as failed.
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
    pub fn latest_pods(&self) -> impl Iterator<Item = &'a ObservedPod> {
        let pods = self.pods.iter().copied();
        pods.filter(|pod| Some(&*pod.revision) == self.latest_name())
    }

    /// Returns why the node cannot store chunks, if that has lasted too long for a normal start.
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
        let has_run = |pod: &ObservedPod| pod.running && pod.trouble.is_none();
        if self.staying_pods().all(has_run) {
            unready_for(UNREADY_SECONDS).then_some(Outage::Unreachable)
        } else {
            unready_for(START_SECONDS).then_some(Outage::CannotStart)
        }
    }

    /// Returns whether a pod of an earlier revision exists. Unscheduled pods hold no data.
    fn has_old_pod(&self) -> bool {
        let mut pods = self.pods.iter();
        pods.any(|pod| Some(&*pod.revision) != self.latest_name() && !pod.is_unschedulable())
    }

    fn staying_pods(&self) -> impl Iterator<Item = &'a ObservedPod> {
        self.pods.iter().copied().filter(|pod| !pod.terminating)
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
