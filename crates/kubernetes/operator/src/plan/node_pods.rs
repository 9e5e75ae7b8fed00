//! Decides when the pods of nodes run, without I/O.
//!
//! Without Knative, this takes the place of its autoscaler: a node stops once it has not been woken
//! for its lifetime. Unlike Knative, it never stops a node that may hold data because no proxy leads.
//!
//! With either runtime, the nodes of an empty cache stop after the idle window. The retention that
//! follows it only protects data from an outage.

use infinicache_wire::cache_report::CacheReport;

use super::{
    hibernation::Sleep,
    step::{PlanStep, scale_to},
};
use crate::{
    desired::Desired,
    observed::{Observed, condition, nodes::ObservedNode},
};

/// Returns the steps that start the nodes of `nodes.min`, and stop idle ones.
pub(super) fn scale(desired: &Desired<'_>, observed: &Observed, sleep: Sleep) -> Vec<PlanStep> {
    let step = |node: &ObservedNode<'_>| {
        let is_warm = node.number < desired.pool(node.class).warm;
        let is_needed = sleep != Sleep::Asleep && !is_idle(desired, observed, node);
        let is_started = node.live.data["spec"]["replicas"] != 0;
        scale_to(node.live, u32::from(is_warm || is_started && is_needed))
    };
    observed
        .nodes(&desired.names)
        .iter()
        .filter_map(step)
        .collect()
}

/// Returns the steps that stop the pods which Knative keeps only for their retention, if the cache
/// is empty. Knative leaves an inactive revision at zero, and starts it again for the next wake.
pub(super) fn end_retention(desired: &Desired<'_>, observed: &Observed) -> Vec<PlanStep> {
    if !observed.leader().is_some_and(is_empty) {
        return Vec::new();
    }
    let step = |node: &ObservedNode<'_>| {
        let activity = condition(node.ready_revision()?, "Active")?;
        if activity.status != "False" || node.has_pending_revision() {
            return None;
        }
        let pod = node.latest_pods().find(|pod| !pod.terminating)?;
        Some(PlanStep::Scale {
            name: pod.deployment.clone()?,
            replicas: 0,
            resource_version: None,
        })
    };
    let nodes = observed.nodes(&desired.names);
    nodes.iter().filter_map(step).collect()
}

/// Returns whether no node holds anything.
fn is_empty(report: &CacheReport) -> bool {
    let mut nodes = report.nodes.iter();
    report.degraded_objects == 0 && nodes.all(|node| (node.used, node.chunks) == (0, 0))
}

fn is_idle(desired: &Desired<'_>, observed: &Observed, node: &ObservedNode<'_>) -> bool {
    let Some(report) = observed.leader() else {
        return false;
    };
    let Some(status) = report.nodes.iter().find(|it| it.name == node.name) else {
        // It left the pool under an earlier leader, and this one has rebuilt its chunks.
        return !node.is_in_pool() && report.degraded_objects == 0;
    };
    let lifetime = if is_empty(report) {
        desired.life.window
    } else {
        desired.life.window + desired.life.retention
    };
    let since_wake = report.seconds_since_wake.get(&node.name);
    // Without a pod, a template that cannot start would look as if it worked.
    !node.has_pending_revision()
        && (status.used, status.chunks) == (0, 0)
        && since_wake.is_some_and(|seconds| *seconds >= lifetime.as_secs())
}
