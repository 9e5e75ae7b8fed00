//! Decides when nodes are created, updated and deleted, without I/O.
//!
//! - [`supply`] decides which are created, and `replacement` which get a new template.
//! - Each class is planned separately, because no value spans two classes.
//! - A surplus node first leaves the pool, so the leader drains it and stops waking it. It is
//!   deleted once the leader reports it as empty.

use std::collections::BTreeSet;

use infinicache_wire::{NodeClass, control::NodeState};

use super::{
    content::is_unused,
    replacement::replace,
    step::{ObservedRef, PlanStep},
    supply,
};
use crate::{
    act::Problem,
    desired::Desired,
    kept::{Guard, nodes_for_shrinking},
    observed::{
        Observed,
        nodes::{ObservedNode, START_SECONDS},
    },
};

/// The age up to which unflushed writes keep surplus nodes in the pool, in seconds.
const FLUSH_SECONDS: u64 = 600;

/// A node operation in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Nodes are being created.
    Growing {
        /// The number of nodes, including those being created.
        defined: usize,
        /// The maximum number of nodes.
        max: usize,
    },
    /// Nodes are being updated to the current spec.
    Upgrading {
        /// The number of up-to-date nodes.
        done: usize,
        /// The total number of nodes.
        of: usize,
    },
    /// Nodes are being drained and deleted.
    Shrinking {
        /// The number of surplus nodes.
        superfluous: usize,
    },
}

/// The part of a plan that concerns nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct NodePlan {
    pub(super) steps: Vec<PlanStep>,
    pub(super) work: Option<Work>,
    /// The reason why nodes wait, if a person should know it.
    pub(super) problem: Option<Problem>,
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
    let mut guard = Guard::new(desired, observed);
    for class in classes {
        let plan = plan_class(
            desired,
            observed,
            class,
            &nodes,
            are_proxies_changing,
            &mut guard,
        );
        all.steps.extend(plan.steps);
        all.work = all.work.or(plan.work);
    }
    all.problem = guard.into_problem();
    all
}

/// Plans for a cache whose pods do not get the current spec. Existing nodes are not updated, but
/// nodes that the leader requests are created as copies of an existing one.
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
        let missing = supply::missing(desired, observed, class, &nodes, 0);
        plan.work = plan.work.or(growth(desired, class, &nodes, missing.len()));
        let create = |number| PlanStep::Create(desired.node_like(class, number, model.live));
        plan.steps.extend(missing.into_iter().map(create));
        plan.steps
            .extend(supply::abandon(desired, observed, &nodes, 0));
    }
    plan
}

fn plan_class(
    desired: &Desired<'_>,
    observed: &Observed,
    class: NodeClass,
    nodes: &[ObservedNode<'_>],
    are_proxies_changing: bool,
    guard: &mut Guard<'_>,
) -> NodePlan {
    let max = desired.pool(class).nodes;
    let (wanted, superfluous): (Vec<&ObservedNode<'_>>, Vec<_>) = nodes
        .iter()
        .filter(|node| node.class == class)
        .partition(|node| node.number < max);
    let (changes, unfinished) = replace(desired, observed, &wanted, are_proxies_changing, guard);
    let at_least = nodes_for_shrinking(desired, observed, class);
    let missing = supply::missing(desired, observed, class, &wanted, at_least);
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
    steps.extend(supply::abandon(desired, observed, &wanted, at_least));
    steps.extend(changes);
    // The nodes that stay may need their new size first, and a new leader does not find an unlisted node.
    let may_unlist = !guard.is_on() || unfinished == 0 && !are_proxies_changing;
    let field = desired.count_field(class);
    let admits = |node: &ObservedNode<'_>| may_unlist && guard.admit(node, field);
    steps.extend(remove(desired, observed, &superfluous, admits));
    NodePlan {
        steps,
        work,
        problem: None,
    }
}

/// Returns the work of a class in which nodes are being created or started for the first time.
fn growth(
    desired: &Desired<'_>,
    class: NodeClass,
    nodes: &[&ObservedNode<'_>],
    missing: usize,
) -> Option<Work> {
    let is_starting = |node: &&ObservedNode<'_>| {
        !node.is_settled() && (!node.was_ready() || node.age() < START_SECONDS)
    };
    (missing > 0 || nodes.iter().any(is_starting)).then(|| Work::Growing {
        defined: nodes.len() + missing,
        max: desired.pool(class).nodes,
    })
}

/// Returns the steps that drain surplus nodes and delete the empty ones.
fn remove(
    desired: &Desired<'_>,
    observed: &Observed,
    nodes: &[&ObservedNode<'_>],
    mut admits: impl FnMut(&ObservedNode<'_>) -> bool,
) -> Vec<PlanStep> {
    let seen = |node: &ObservedNode<'_>| ObservedRef::of(node.kind, node.live);
    let is_unused = is_unused(desired, observed);
    let (unused, used): (Vec<&ObservedNode<'_>>, Vec<_>) =
        nodes.iter().partition(|it| is_unused || !it.was_ready());
    let mut steps: Vec<_> = unused.iter().map(|it| PlanStep::Delete(seen(it))).collect();
    // Only a leader can drain the others, or confirm that they are empty.
    let Some(leader) = observed.leader() else {
        return steps;
    };
    let (staying, out): (Vec<&ObservedNode<'_>>, Vec<_>) =
        used.iter().partition(|node| node.is_in_pool());
    let unflushed = leader.write_back.iter().filter(|it| it.objects > 0);
    let slots = match unflushed.map(|it| it.age_seconds).max() {
        Some(..FLUSH_SECONDS) => 0,
        _ => desired.batch().saturating_sub(out.len()),
    };
    let next = staying.iter().rev().take(slots).filter(|node| admits(node));
    steps.extend(next.map(|node| PlanStep::Unlist(seen(node))));
    let empty = out.iter().filter(|node| is_released(observed, &node.name));
    steps.extend(empty.map(|node| PlanStep::Delete(seen(node))));
    steps
}

/// Returns whether a node that has left the pool is empty and will stay empty.
fn is_released(observed: &Observed, name: &str) -> bool {
    let Some(report) = observed.leader() else {
        return false;
    };
    if let Some(node) = report.nodes.iter().find(|node| node.name == name) {
        // No need to wait minutes for its pod to scale to zero: a node leaves cleanly on SIGTERM.
        return node.state == NodeState::Draining && node.is_empty();
    }
    // A leader that started later does not know the node, so require that it has no running pod.
    report.released.iter().any(|released| released == name)
        || observed.pods_of(name).all(|pod| pod.is_unschedulable())
}
