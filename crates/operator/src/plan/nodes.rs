//! Which nodes come, change and go, and when: pure.
//!
//! - A new Knative Service starts a pod once, which stays for the window and the retention. So those
//!   that a value needs come at once, and the others ahead of need, a few at a time.
//! - A node that changes has two pods for a while. So as many change at a time as may be lost, and
//!   the next when the pods before them are gone.
//! - Each class goes by itself: no value is on two.
//! - Proxies change first, and nodes wait for that: a new leader asks them what they hold.
//! - A node that is one too many leaves the pool first: its proxy empties it, and does not wake it
//!   any more. It is deleted once the proxy says that it holds nothing.

use std::collections::BTreeSet;

use infinicache_wire::{NodeClass, cache_report::CacheReport, control::NodeState};
use kube::{ResourceExt, api::DynamicObject};

use super::step::{PlanStep, SeenObject, own};
use crate::{
    desired::{Desired, part::Difference},
    kinds::Kind,
    names::is_in_pool,
    observed::{Observed, PodSeen, condition, is_observed},
};

/// Nodes beyond the width of a value that are there from the beginning, so that values are written
/// at full width while two are gone.
const SPARE: usize = 2;

/// How many nodes that the cache does not need yet may have their first pod at a time.
const FIRST_PODS: usize = 4;

/// After how many seconds a new node that is not ready keeps others from being made.
const STUCK: i64 = 120;

/// How much longer than window and retention the first pod of a node may take to be gone, in seconds.
const ENDING: i64 = 90;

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

/// A node that there is.
struct PlannedNode<'a> {
    class: NodeClass,
    number: usize,
    name: String,
    live: &'a DynamicObject,
    /// Whether its proxy finds it.
    in_pool: bool,
    /// Whether Knative has done what the operator asked for last, and nothing of before is left.
    settled: bool,
    has_pod: bool,
}

pub(super) fn plan(
    desired: &Desired<'_>,
    observed: &Observed,
    are_proxies_changing: bool,
) -> NodePlan {
    let nodes = nodes(desired, observed);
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

fn of_class(
    desired: &Desired<'_>,
    observed: &Observed,
    class: NodeClass,
    nodes: &[PlannedNode<'_>],
    are_proxies_changing: bool,
) -> NodePlan {
    let max = desired.pool(class).nodes;
    let (wanted, superfluous): (Vec<&PlannedNode<'_>>, Vec<_>) = nodes
        .iter()
        .filter(|node| node.class == class)
        .partition(|node| node.number < max);
    let (mut steps, outdated) = change(desired, observed, &wanted, are_proxies_changing);
    let missing = create(desired, observed, class, &wanted);
    let work = if !superfluous.is_empty() {
        Some(Work::Shrinking {
            superfluous: superfluous.len(),
        })
    } else if outdated > 0 {
        Some(Work::Upgrading {
            done: wanted.len() - outdated,
            of: wanted.len(),
        })
    } else if !missing.is_empty() || wanted.iter().any(|node| !node.settled) {
        Some(Work::Growing {
            defined: wanted.len() + missing.len(),
            max,
        })
    } else {
        None
    };
    steps.extend(missing);
    steps.extend(remove(desired, observed, &superfluous));
    NodePlan { steps, work }
}

fn nodes<'a>(desired: &Desired<'_>, observed: &'a Observed) -> Vec<PlannedNode<'a>> {
    let node = |live: &'a DynamicObject| {
        let name = live.name_any();
        let (class, number) = desired.names.node_number(&name)?;
        let is_leaving = live.metadata.deletion_timestamp.is_some();
        let latest = live.data.pointer("/status/latestCreatedRevisionName");
        let latest = latest.and_then(|name| name.as_str());
        let has_pod = observed.pods_of(&name).next().is_some();
        let is_ready = condition(live, "Ready").is_some_and(|ready| ready.is_true());
        let is_latest = |pod: &PodSeen| Some(&*pod.revision) == latest;
        let settled = is_ready && is_observed(live) && observed.pods_of(&name).all(is_latest);
        (!is_leaving).then(|| PlannedNode {
            class,
            number,
            in_pool: is_in_pool(live.labels()),
            live,
            settled,
            has_pod,
            name,
        })
    };
    let mut nodes: Vec<PlannedNode<'_>> = observed.of_kind(Kind::NODE).filter_map(node).collect();
    nodes.sort_by_key(|node| node.number);
    nodes
}

/// Makes nodes what they are to be; and how many are not that yet.
fn change(
    desired: &Desired<'_>,
    observed: &Observed,
    nodes: &[&PlannedNode<'_>],
    are_proxies_changing: bool,
) -> (Vec<PlanStep>, usize) {
    let apply = |node: &PlannedNode<'_>| {
        let uid = node.live.uid().unwrap_or_default();
        PlanStep::Apply(desired.node(node.class, node.number), uid)
    };
    let mut steps = Vec::new();
    let mut outdated = Vec::new();
    let mut in_flight = 0;
    for node in nodes {
        if let Some(owned) = own(Kind::NODE, node.live) {
            steps.push(owned);
            continue;
        }
        match desired.node(node.class, node.number).difference(node.live) {
            Difference::None => in_flight += usize::from(!node.settled),
            Difference::Metadata => steps.push(apply(node)),
            Difference::Content => outdated.push(*node),
        }
    }
    // What failed comes first, as it may be what is put right; what sleeps comes last, as it takes a
    // pod to change it.
    outdated.sort_by_key(|node| (node.settled, !node.has_pod, node.number));
    // But proxies cannot start where no node does, so then they are not waited for.
    let has_to_wait = match observed.leader() {
        Some(_) => are_proxies_changing,
        None => nodes.iter().any(|node| node.settled),
    };
    let room = if has_to_wait {
        0
    } else {
        desired.batch().saturating_sub(in_flight)
    };
    steps.extend(outdated.iter().take(room).map(|node| apply(node)));
    (steps, outdated.len())
}

/// Makes nodes that are missing, as many as may come now.
fn create(
    desired: &Desired<'_>,
    observed: &Observed,
    class: NodeClass,
    nodes: &[&PlannedNode<'_>],
) -> Vec<PlanStep> {
    let pool = desired.pool(class);
    let there: BTreeSet<usize> = nodes.iter().map(|node| node.number).collect();
    // One that is being deleted has to be gone before it can be made anew.
    let is_free = |number: &usize| {
        let name = pool.name(*number);
        !there.contains(number) && observed.part(Kind::NODE, &name).is_none()
    };
    let missing = (0..pool.nodes).filter(is_free);
    let first = (desired.width() + SPARE).saturating_sub(nodes.len());
    let room = first.max(ahead(desired, observed, nodes));
    let new = missing.take(room);
    new.map(|number| PlanStep::Create(desired.node(class, number)))
        .collect()
}

/// How many more nodes may be made before they are needed.
fn ahead(desired: &Desired<'_>, observed: &Observed, nodes: &[&PlannedNode<'_>]) -> usize {
    let starting = nodes.iter().filter(|node| !node.settled);
    let is_stuck = starting.clone().any(|node| observed.age(node.live) > STUCK);
    if is_stuck {
        return 0;
    }
    let are_all_used = |report: &CacheReport| {
        let used = report
            .nodes
            .iter()
            .filter(|node| node.used > 0 && nodes.iter().any(|it| it.class == node.class));
        used.count() >= nodes.len()
    };
    if observed.leader().is_some_and(are_all_used) {
        // The next will be needed too.
        return FIRST_PODS.saturating_sub(starting.count());
    }
    let life = desired.life.window + desired.life.retention;
    let life = life.as_secs() as i64 + ENDING;
    // One that has just been made has no pod yet, but will.
    let has_pod = |node: &PlannedNode<'_>| node.has_pod || !node.settled;
    let is_first = |node: &&&PlannedNode<'_>| has_pod(node) && observed.age(node.live) < life;
    FIRST_PODS.saturating_sub(nodes.iter().filter(is_first).count())
}

/// Empties nodes that are too many, and deletes those that are empty.
fn remove(desired: &Desired<'_>, observed: &Observed, nodes: &[&PlannedNode<'_>]) -> Vec<PlanStep> {
    // Only a proxy that leads can empty them, or say that they are.
    if observed.leader().is_none() {
        return Vec::new();
    }
    let (staying, out): (Vec<&PlannedNode<'_>>, Vec<_>) =
        nodes.iter().partition(|node| node.in_pool);
    let room = desired.batch().saturating_sub(out.len());
    let next = staying.iter().rev().take(room);
    let next = next.map(|node| PlanStep::Unlist(SeenObject::of(Kind::NODE, node.live)));
    let empty = out.iter().filter(|node| is_released(observed, &node.name));
    let delete = empty.map(|node| PlanStep::Delete(SeenObject::of(Kind::NODE, node.live)));
    next.chain(delete).collect()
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
    // A proxy that started since has never heard of it: then it has to be without a pod.
    report.released.iter().any(|released| released == name)
        || observed.pods_of(name).next().is_none()
}
