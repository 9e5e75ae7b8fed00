//! Computes the `Degraded`, `Full` and `StoreReachable` conditions.

use infinicache_wire::{
    NodeClass,
    cache_report::CacheReport,
    control::{NodeState, NodeStatus},
};

use super::{
    conditions::Verdict,
    figures::damaged_objects,
    view::View,
    write_back::{UNFLUSHED_ENDANGERED, endangered},
};
use crate::{
    observed::nodes::{ObservedNode, START_SECONDS},
    plan::{hibernation::Sleep, supply},
};

const DEGRADED: &str = "Degraded";
const FULL: &str = "Full";

/// The condition type that reports on the backing store, if the cache has one.
pub const STORE_REACHABLE: &str = "StoreReachable";

/// How long a cache counts as full after an eviction, in seconds. Evictions come in bursts.
const FULL_SECONDS: u64 = 600;

/// The usage percentages at which `Full` is set and cleared for 0.1.0 proxies, which do not report
/// evictions. Eviction starts below 100% because nodes never fill evenly.
const FULL_AT: (u64, u64) = (85, 75);

pub(super) fn health(view: &View<'_>) -> [Option<Verdict>; 2] {
    if view.sleep == Sleep::Asleep {
        return [(DEGRADED, "AllWhole"), (FULL, "Fits")]
            .map(|(type_, reason)| Some(Verdict::no(type_, reason, "the nodes store no values")));
    }
    let Some(report) = view.observed.leader() else {
        let unknown = |type_| Verdict::unknown(type_, "Unobserved", "no report from a leader");
        return [Some(unknown(DEGRADED)), Some(unknown(FULL))];
    };
    [Some(degraded(view, report)), Some(full(view, report))]
}

/// Returns the `StoreReachable` condition, if the cache has a backing store.
pub(super) fn store(view: &View<'_>) -> Option<Verdict> {
    let url = &view.cache.spec.store.as_ref()?.url;
    let Some(store) = view
        .observed
        .report
        .as_ref()
        .and_then(|it| it.store.as_ref())
    else {
        return Some(Verdict::unknown(
            STORE_REACHABLE,
            "Unobserved",
            "no report from a proxy",
        ));
    };
    let Some(failure) = &store.failure else {
        return Some(Verdict::yes(
            STORE_REACHABLE,
            "StoreAnswers",
            format!("no requests to {url} are failing"),
        ));
    };
    // Failure messages vary. Keep the first one, or the status would change on every reconcile.
    let first = view.cache.conditions().find(|it| {
        it.type_ == STORE_REACHABLE
            && it.status == "False"
            && it.observed_generation == view.cache.metadata.generation
    });
    let message = first.map_or_else(|| format!("{url}: {failure}"), |it| it.message.clone());
    Some(Verdict::no(STORE_REACHABLE, "StoreFails", message))
}

fn degraded(view: &View<'_>, report: &CacheReport) -> Verdict {
    let spec = &view.cache.spec;
    let lost = report.nodes.iter().filter(|it| it.state == NodeState::Lost);
    let lost: Vec<&str> = lost.map(|node| &*node.name).collect();
    let (usable, width) = (usable_nodes(view, report), spec.code.width());
    // A small cache uses a narrower code on purpose.
    let needed = supply::wanted_nodes(view.desired, Some(report)).min(width);
    let is_only_evacuating = report.evacuating_objects > 0 && damaged_objects(report) == 0;
    let has_no_margin = spec.code.parity > 0 && report.losses_survivable == 0;
    if report.objects > 0 && has_no_margin && !is_only_evacuating {
        let message = "another node failure would lose data; repair is in progress";
        return Verdict::yes(DEGRADED, "Endangered", message);
    }
    if let Some(message) = endangered(&report.write_back) {
        return Verdict::yes(DEGRADED, UNFLUSHED_ENDANGERED, message);
    }
    // A proxy without members does not retry failed wakes, so their state may be long outdated.
    if !lost.is_empty() && report.nodes.iter().any(|node| node.member.is_some()) {
        let message = format!("lost nodes: {}", lost.join(", "));
        return Verdict::yes(DEGRADED, "NodesLost", message);
    }
    if !report.failing_disks.is_empty() {
        let nodes = report.failing_disks.join(", ");
        let message = format!("the disks of these nodes are full or failing: {nodes}");
        return Verdict::yes(DEGRADED, "DisksFailing", message);
    }
    if usable < needed {
        let message = format!("only {usable} nodes are usable, but a large value needs {needed}");
        return Verdict::yes(DEGRADED, "BelowWidth", message);
    }
    if damaged_objects(report) > 0 {
        let message = "some values are missing chunks; repair is in progress";
        return Verdict::yes(DEGRADED, "ObjectsDegraded", message);
    }
    if report
        .write_back
        .iter()
        .any(|backlog| backlog.lost_objects > 0)
    {
        let message = "unflushed writes are lost; see the condition WriteBack";
        // Events with the same reason are merged, which would drop the names of the lost writes.
        return Verdict::yes(DEGRADED, "BacklogHeld", message);
    }
    Verdict::no(DEGRADED, "AllWhole", "all values are fully redundant")
}

/// Returns how many memory nodes can store chunks, including those that are still starting.
fn usable_nodes(view: &View<'_>, report: &CacheReport) -> usize {
    let mut nodes = view.observed.nodes(&view.desired.names);
    nodes.retain(|it| it.class.is_memory() && it.is_in_pool());
    let is_failing = |node: &&ObservedNode<'_>| {
        let cannot_wake = |it: &NodeStatus| {
            it.name == node.name && it.wake_failure.is_some() && it.member.is_none()
        };
        // The first wakes of a new node may fail because its route does not exist yet.
        let is_new = node.age() < START_SECONDS;
        node.outage().is_some() || !is_new && report.nodes.iter().any(cannot_wake)
    };
    let coming = match view.problems {
        [] => supply::wanted_nodes(view.desired, Some(report)),
        _ => 0,
    };
    nodes.len().max(coming) - nodes.iter().filter(is_failing).count()
}

fn full(view: &View<'_>, report: &CacheReport) -> Verdict {
    // Only the last class evicts. The others move cold values to the next class.
    let class = view.desired.classes().max().unwrap_or_default();
    let is_evicting = match report.last_eviction_seconds {
        Some(seconds) => seconds < FULL_SECONDS,
        None => report.wanted_nodes.is_none() && is_nearly_filled(view, report, class),
    };
    if !is_evicting {
        return Verdict::no(FULL, "Fits", "no values are being evicted to free space");
    }
    let max = view.desired.pool(NodeClass::Memory).nodes;
    let has_spare_nodes = report.wanted_nodes.is_some_and(|wanted| wanted < max);
    let advice = match class {
        _ if view
            .observed
            .pods
            .iter()
            .any(|pod| pod.awaits_spare_memory()) =>
        {
            "more nodes start when other pods leave room".into()
        }
        _ if view.observed.has_blocked_pods() => {
            "more nodes cannot start; see the Stalled condition".into()
        }
        NodeClass::Memory if has_spare_nodes => {
            "more nodes were not ready in time; raise spec.nodes.min if this recurs".into()
        }
        NodeClass::Memory => {
            format!(
                "raise spec.{} to add capacity",
                view.desired.count_field(class)
            )
        }
        NodeClass::Disk if view.cache.spec.disks.is_some() => {
            "raise spec.disks.capacity to add capacity".into()
        }
        class => format!("raise max of class {class} to add capacity"),
    };
    let message = format!("values were evicted to free space in the last 10 minutes: {advice}");
    Verdict::yes(FULL, "Evicting", message)
}

/// Estimates from usage whether a 0.1.0 proxy is evicting.
fn is_nearly_filled(view: &View<'_>, report: &CacheReport, class: NodeClass) -> bool {
    let used = supply::used_bytes(report, class);
    let mut conditions = view.cache.conditions();
    let was_full = conditions.any(|it| it.type_ == FULL && it.status == "True");
    let bound = if was_full { FULL_AT.1 } else { FULL_AT.0 };
    used.saturating_mul(100) >= view.desired.max_bytes(class).saturating_mul(bound)
}
