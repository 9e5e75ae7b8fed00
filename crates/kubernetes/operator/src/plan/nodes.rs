//! Which nodes come, change and go, and when: pure.
//!
//! - [`supply`] decides which are created, and `replacement` which get a new template.
//! - Each class goes by itself: no value is on two.
//! - A node that is one too many leaves the pool first: its proxy empties it, and does not wake it
//!   any more. It is deleted once the proxy says that it holds nothing.

use std::collections::BTreeSet;

use infinicache_wire::{NodeClass, control::NodeState};

use super::{
    content::is_unused,
    replacement::replace,
    step::{PlanStep, SeenObject},
    supply,
};
use crate::{
    desired::Desired,
    kinds::Kind,
    observed::{
        Observed,
        nodes::{NodeSeen, START_SECONDS},
    },
};

/// What is under way with the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Nodes are made.
    Growing {
        /// How many there are.
        defined: usize,
        /// How many there may be.
        max: usize,
    },
    /// Nodes are made what the spec says now.
    Upgrading {
        /// How many are that already.
        done: usize,
        /// How many there are.
        of: usize,
    },
    /// Nodes are emptied, and deleted.
    Shrinking {
        /// How many are too many.
        superfluous: usize,
    },
}

/// What is to be done with the nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct NodePlan {
    pub(super) steps: Vec<PlanStep>,
    pub(super) work: Option<Work>,
}

pub(super) fn plan(
    desired: &Desired<'_>,
    observed: &Observed,
    are_proxies_changing: bool,
) -> NodePlan {
    let nodes = observed.nodes(&desired.names);
    let classes: BTreeSet<_> = nodes
        .iter()
        .map(|it| it.class)
        .chain(desired.classes())
        .collect();
    let mut all = NodePlan::default();
    for class in classes {
        let plan = of_class(desired, observed, class, &nodes, are_proxies_changing);
        all.steps.extend(plan.steps);
        all.work = all.work.or(plan.work);
    }
    all
}

/// Plans for a cache of a version that this operator cannot render. Its nodes stay as they are, but
/// it still gets those that its leader asks for, as copies of an existing one.
pub(super) fn grow_only(desired: &Desired<'_>, observed: &Observed) -> NodePlan {
    let mut plan = NodePlan::default();
    if observed.leader().is_none_or(|it| it.wanted_nodes.is_none()) {
        return plan;
    }
    let all = observed.nodes(&desired.names);
    for class in desired.classes() {
        let of_class = all.iter().filter(|it| it.class == class && it.is_in_pool());
        let nodes: Vec<_> = of_class.collect();
        let Some(model) = nodes.iter().max_by_key(|node| node.is_settled()) else {
            continue;
        };
        let missing = supply::missing(desired, observed, class, &nodes);
        plan.work = plan.work.or(growth(desired, class, &nodes, missing.len()));
        let create = |number| PlanStep::Create(desired.node_like(class, number, model.live));
        plan.steps.extend(missing.into_iter().map(create));
        plan.steps
            .extend(supply::abandon(desired, observed, &nodes));
    }
    plan
}

fn of_class(
    desired: &Desired<'_>,
    observed: &Observed,
    class: NodeClass,
    nodes: &[NodeSeen<'_>],
    are_proxies_changing: bool,
) -> NodePlan {
    let max = desired.pool(class).nodes;
    let (wanted, superfluous): (Vec<&NodeSeen<'_>>, Vec<_>) = nodes
        .iter()
        .filter(|node| node.class == class)
        .partition(|node| node.number < max);
    let (changes, unfinished) = replace(desired, observed, &wanted, are_proxies_changing);
    let missing = supply::missing(desired, observed, class, &wanted);
    let work = if !superfluous.is_empty() {
        Some(Work::Shrinking {
            superfluous: superfluous.len(),
        })
    } else if unfinished > 0 {
        Some(Work::Upgrading {
            done: wanted.len() - unfinished,
            of: wanted.len(),
        })
    } else {
        growth(desired, class, &wanted, missing.len())
    };
    // Writes may be waiting for new nodes, so those come first.
    let create = |number| PlanStep::Create(desired.node(class, number));
    let mut steps: Vec<_> = missing.into_iter().map(create).collect();
    steps.extend(supply::abandon(desired, observed, &wanted));
    steps.extend(changes);
    steps.extend(remove(desired, observed, &superfluous));
    NodePlan { steps, work }
}

/// Returns the work of a class in which nodes are being created or started for the first time.
fn growth(
    desired: &Desired<'_>,
    class: NodeClass,
    nodes: &[&NodeSeen<'_>],
    missing: usize,
) -> Option<Work> {
    let is_starting = |node: &&NodeSeen<'_>| {
        !node.is_settled() && (!node.was_ready() || node.age() < START_SECONDS)
    };
    (missing > 0 || nodes.iter().any(is_starting)).then(|| Work::Growing {
        defined: nodes.len() + missing,
        max: desired.pool(class).nodes,
    })
}

/// Empties nodes that are too many, and deletes those that are empty.
fn remove(desired: &Desired<'_>, observed: &Observed, nodes: &[&NodeSeen<'_>]) -> Vec<PlanStep> {
    let seen = |node: &NodeSeen<'_>| SeenObject::of(Kind::NODE, node.live);
    let is_unused = is_unused(desired, observed);
    let (unused, used): (Vec<&NodeSeen<'_>>, Vec<_>) =
        nodes.iter().partition(|it| is_unused || !it.was_ready());
    let mut steps: Vec<_> = unused.iter().map(|it| PlanStep::Delete(seen(it))).collect();
    // Only a proxy that leads can empty the others, or say that they are empty.
    if observed.leader().is_none() {
        return steps;
    }
    let (staying, out): (Vec<&NodeSeen<'_>>, Vec<_>) =
        used.iter().partition(|node| node.is_in_pool());
    let room = desired.batch().saturating_sub(out.len());
    let next = staying.iter().rev().take(room);
    steps.extend(next.map(|node| PlanStep::Unlist(seen(node))));
    let empty = out.iter().filter(|node| is_released(observed, &node.name));
    steps.extend(empty.map(|node| PlanStep::Delete(seen(node))));
    steps
}

/// Whether a node that has left the pool holds nothing, and will not.
fn is_released(observed: &Observed, name: &str) -> bool {
    let Some(report) = observed.leader() else {
        return false;
    };
    if let Some(node) = report.nodes.iter().find(|node| node.name == name) {
        // Its pod need not fall asleep first, which takes minutes: on SIGTERM a node takes leave.
        return node.state == NodeState::Draining && node.used == 0 && node.chunks == 0;
    }
    // A proxy that started since has never heard of it: then it has to be without a running pod.
    report.released.iter().any(|released| released == name)
        || observed.pods_of(name).all(|pod| pod.is_unschedulable())
}
