//! Computes the `NodesPreempted` condition.

use super::{conditions::Verdict, view::View};

/// Returns the condition while nodes yield to other pods, or wait for them.
pub(super) fn nodes_preempted(view: &View<'_>) -> Option<Verdict> {
    let pods = view.observed.pods.iter().filter(|pod| pod.node.is_some());
    let leaving = pods.clone().filter(|pod| pod.is_preempted).count();
    let mut waiting = pods.filter(|pod| pod.awaits_spare_memory()).peekable();
    // The scheduler's text tells a full cluster from a selector that matches no host.
    let cause = waiting.peek().and_then(|pod| pod.trouble.as_ref());
    let cause = cause.map_or(String::new(), |(_, message)| format!(" ({message})"));
    let waiting = waiting.count();
    let message = format!(
        "nodes that are yielding to other pods: {leaving}; waiting for room: {waiting}{cause}"
    );
    (leaving + waiting > 0).then(|| Verdict::yes("NodesPreempted", "Preempted", message))
}
