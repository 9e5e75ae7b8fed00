//! Decides which revisions of nodes are deleted: pure.
//!
//! - Knative keeps twenty of each Service that nothing is routed to, each with two Services of
//!   Kubernetes and a Deployment. Sixty nodes would take thousands of addresses after some upgrades.
//! - Knative never starts a failed revision again, but recreates the latest one if it is deleted.

use kube::{ResourceExt, api::DynamicObject};

use super::step::{PlanStep, SeenObject};
use crate::{
    kinds::Kind,
    names::Names,
    observed::{Observed, is_observed, nodes::NodeSeen},
};

/// The label by which a revision tells whose it is.
const SERVICE: &str = "serving.knative.dev/service";

/// The label by which Knative says that nothing is routed to a revision.
const ROUTING: (&str, &str) = ("serving.knative.dev/routingState", "reserve");

/// The shortest and the longest time between two attempts to start a revision, in seconds.
const RETRY_SECONDS: (i64, i64) = (60, 600);

/// Deletes superseded revisions, and failed ones that are due for another attempt.
pub(super) fn delete(names: &Names, observed: &Observed) -> Vec<PlanStep> {
    let nodes = observed.nodes(names);
    let is_due = |revision: &&DynamicObject| {
        let service = revision.labels().get(SERVICE);
        let node = nodes.iter().find(|node| Some(&node.name) == service);
        node.is_some_and(|it| is_superseded(it, revision) || is_retried(observed, it, revision))
    };
    let revisions = observed.revisions.iter();
    revisions
        .filter(|it| it.metadata.deletion_timestamp.is_none())
        .filter(is_due)
        .map(|it| PlanStep::Delete(SeenObject::of(Kind::REVISION, it)))
        .collect()
}

/// A pod that cannot start does not keep its revision: it would take the next free room, and keep the
/// cache `Stalled` after its spec was corrected.
fn is_superseded(node: &NodeSeen<'_>, revision: &DynamicObject) -> bool {
    let name = revision.name_any();
    let is_idle = revision
        .labels()
        .get(ROUTING.0)
        .is_some_and(|it| it == ROUTING.1);
    let is_current = [node.latest_name(), node.ready_name()].contains(&Some(&name));
    let mut pods = node.pods.iter().filter(|pod| pod.revision == name);
    is_observed(node.live)
        && is_idle
        && !is_current
        && pods.all(|pod| pod.trouble.is_some() && !pod.ready)
}

/// While the revision has a pod, Kubernetes keeps trying by itself.
fn is_retried(observed: &Observed, node: &NodeSeen<'_>, revision: &DynamicObject) -> bool {
    let is_latest = node.latest_name() == revision.metadata.name.as_deref();
    let age = observed.age(revision);
    // Each attempt gets as long as the Service had existed before it, so the delay doubles.
    let delay = (node.age() - age).clamp(RETRY_SECONDS.0, RETRY_SECONDS.1);
    is_latest && node.has_failed() && node.latest_pods().next().is_none() && age >= delay
}
