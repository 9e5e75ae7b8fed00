//! Decides when nodes get a new template: pure.
//!
//! - A node that changes has two pods for a while. So as many change at a time as may be lost, and
//!   the next when the pods before them are gone.
//! - Proxies change first, and nodes wait for a leader, which moves their chunks.
//! - No such wait may keep a corrected spec from taking effect.

use kube::{ResourceExt, api::DynamicObject};
use serde_json::Value;

use super::{
    content::{holds_nothing, is_unused},
    step::{PlanStep, SeenObject, own},
};
use crate::{
    desired::{Desired, part::Difference},
    kinds::Kind,
    observed::{
        Observed, PodSeen, condition,
        nodes::{NodeSeen, START_SECONDS},
    },
    quantity,
};

/// The shortest wait for a leader while nodes may hold values, in seconds.
const LEADER_WAIT: i64 = 300;

/// The wait for a leader while the nodes hold nothing, in seconds.
const EMPTY_LEADER_WAIT: i64 = 60;

/// The fields of a pod that limit on which hosts it can run.
const PLACEMENT: [&str; 7] = [
    "affinity",
    "nodeSelector",
    "priorityClassName",
    "runtimeClassName",
    "schedulerName",
    "tolerations",
    "topologySpreadConstraints",
];

/// Returns the next steps for the nodes of one class, and how many do not run their template yet.
pub(super) fn replace(
    desired: &Desired<'_>,
    observed: &Observed,
    nodes: &[&NodeSeen<'_>],
    are_proxies_changing: bool,
) -> (Vec<PlanStep>, usize) {
    let apply = |node: &NodeSeen<'_>| {
        let uid = node.live.uid().unwrap_or_default();
        PlanStep::Apply(desired.node(node.class, node.number), uid)
    };
    let delete = |node: &NodeSeen<'_>| PlanStep::Delete(SeenObject::of(Kind::NODE, node.live));
    // The old pods take the room that the new ones need, and nothing is lost with them.
    let starts_over = is_unused(desired, observed) && observed.lacks_room();
    let (mut steps, mut waiting) = (Vec::new(), Vec::new());
    let (mut in_flight, mut unfinished) = (0, 0);
    for node in nodes {
        let part = desired.node(node.class, node.number);
        let difference = part.difference(node.live);
        let is_outdated = difference == Difference::Content;
        unfinished += usize::from(is_outdated || node.is_being_replaced());
        // A node that never started holds nothing, so others need not wait for it for ever.
        let is_given_up = !node.was_ready() && node.outage().is_some();
        let mut takes_place = !node.is_settled() && !is_given_up;
        if let Some(owned) = own(Kind::NODE, node.live) {
            steps.push(owned);
        } else if !is_outdated && blocks_own_successor(observed, node) {
            steps.push(delete(node));
        } else if !is_outdated {
            steps.extend((difference == Difference::Metadata).then(|| apply(node)));
        } else if starts_over && part.has_other_content_than_applied(node.live) {
            steps.push(delete(node));
        } else if node.has_pending_revision() {
            // Its last template has not started, so correcting it disturbs no further node.
            steps.push(apply(node));
        } else {
            waiting.push(*node);
            takes_place = false;
        }
        in_flight += usize::from(takes_place);
    }
    // What failed comes first, as it may be what is corrected; what sleeps comes last, as it takes a
    // pod to change it. Empty nodes can make room for their own successors.
    waiting.sort_by_key(|node| {
        let is_empty = is_empty(observed, node);
        (
            node.is_settled(),
            node.pods.is_empty(),
            !is_empty,
            node.number,
        )
    });
    if !must_wait(desired, observed, nodes, are_proxies_changing) {
        let room = desired.batch().saturating_sub(in_flight);
        steps.extend(waiting.iter().take(room).map(|node| apply(node)));
    }
    (steps, unfinished)
}

/// Whether working nodes have to wait for the proxies before they change.
fn must_wait(
    desired: &Desired<'_>,
    observed: &Observed,
    nodes: &[&NodeSeen<'_>],
    are_proxies_changing: bool,
) -> bool {
    if observed.leader().is_some() {
        // The new template of the nodes may be what makes room for the proxies.
        return are_proxies_changing && !do_proxies_lack_room(desired, observed);
    }
    // Proxies cannot open a cache in which no node works.
    if is_unused(desired, observed) || !nodes.iter().any(|node| node.is_settled()) {
        return false;
    }
    let longest = if holds_nothing(desired, observed) {
        EMPTY_LEADER_WAIT
    } else {
        // After this time nodes without a proxy are stopped anyway.
        let outage = desired.life.window + desired.life.retention;
        (outage.as_secs() as i64).max(LEADER_WAIT)
    };
    observed.seconds_since(observed.unready_since) < longest
}

fn do_proxies_lack_room(desired: &Desired<'_>, observed: &Observed) -> bool {
    let deployment = observed.part(Kind::DEPLOYMENT, &desired.names.proxy());
    let refusal = deployment.and_then(|it| condition(it, "ReplicaFailure"));
    refusal.is_some_and(|it| it.is_true()) || observed.proxies().any(PodSeen::is_unschedulable)
}

/// Whether the leader reports that a node holds no chunk.
fn is_empty(observed: &Observed, node: &NodeSeen<'_>) -> bool {
    let mut reported = observed.leader().into_iter().flat_map(|it| &it.nodes);
    reported.any(|it| it.name == node.name && it.used == 0 && it.chunks == 0)
}

/// Whether the new pod of an empty node has no room, and would fit in place of its old one.
fn blocks_own_successor(observed: &Observed, node: &NodeSeen<'_>) -> bool {
    if !node.is_being_replaced() || !node.is_awake() {
        return false;
    }
    let (Some(old), Some(new)) = (node.ready_revision(), node.latest_revision()) else {
        return false;
    };
    let lacks_room = match node.latest_pods().next() {
        Some(pod) => pod.is_unschedulable(),
        None => !observed.refused_pods.is_empty(),
    };
    let is_stuck = node.has_pending_revision() && observed.age(new) >= START_SECONDS;
    is_stuck && lacks_room && fits_in_place(old, new) && is_empty(observed, node)
}

/// Whether a pod of the revision `new` can run wherever one of `old` does.
fn fits_in_place(old: &DynamicObject, new: &DynamicObject) -> bool {
    let (old, new) = (&old.data["spec"], &new.data["spec"]);
    let requests = |spec: &Value| spec["containers"][0]["resources"]["requests"].clone();
    let amount = |value: &Value| value.as_str().and_then(quantity::thousandths);
    let (had, needs) = (requests(old), requests(new));
    let mut needs = needs.as_object().into_iter().flatten();
    PLACEMENT.iter().all(|field| old[field] == new[field])
        && needs.all(|(name, value)| amount(value) <= amount(&had[name]))
}
