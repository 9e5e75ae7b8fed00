//! Decides when the pods of nodes without Knative run, without I/O.
//!
//! This takes the place of Knative's autoscaler: a node stops once it has not been woken for its
//! lifetime. Unlike Knative, it never stops a node that may hold data because no proxy leads.

use super::{
    hibernation::Sleep,
    step::{PlanStep, scale_to},
};
use crate::{
    desired::Desired,
    observed::{Observed, nodes::ObservedNode},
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

fn is_idle(desired: &Desired<'_>, observed: &Observed, node: &ObservedNode<'_>) -> bool {
    let Some(report) = observed.leader() else {
        return false;
    };
    let Some(status) = report.nodes.iter().find(|it| it.name == node.name) else {
        // It left the pool under an earlier leader, and this one has rebuilt its chunks.
        return !node.is_in_pool() && report.degraded_objects == 0;
    };
    let lifetime = (desired.life.window + desired.life.retention).as_secs();
    let since_wake = report.seconds_since_wake.get(&node.name);
    // Without a pod, a template that cannot start would look as if it worked.
    !node.has_pending_revision()
        && (status.used, status.chunks) == (0, 0)
        && since_wake.is_some_and(|seconds| *seconds >= lifetime)
}
