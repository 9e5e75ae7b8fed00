//! Whether values are whole, and have room.

use infinicache_wire::{
    NodeClass,
    cache_report::CacheReport,
    control::{NodeState, NodeStatus},
};

use super::{conditions::Verdict, figures::damaged_objects, view::View};
use crate::{
    observed::nodes::{NodeSeen, START_SECONDS},
    plan::{hibernation::Sleep, supply::wanted_nodes},
};

const DEGRADED: &str = "Degraded";
const FULL: &str = "Full";

/// The condition of a cache that has a backing store.
pub const STORE_REACHABLE: &str = "StoreReachable";

/// For how many seconds after an eviction a cache is full. Evictions come in bursts.
const FULL_SECONDS: u64 = 600;

/// For proxies of 0.1.0, which report no evictions:
/// percent of what all nodes could hold at which a cache is full, and below which it is not any more:
/// values go by how nodes are filled, which is never quite even.
const FULL_AT: (u64, u64) = (85, 75);

pub(super) fn health(view: &View<'_>) -> [Option<Verdict>; 2] {
    if view.sleep == Sleep::Asleep {
        return [(DEGRADED, "AllWhole"), (FULL, "Fits")]
            .map(|(aspect, reason)| Some(Verdict::not(aspect, reason, "it has nothing on nodes")));
    }
    let Some(report) = view.observed.leader() else {
        let unknown = |aspect| Verdict::unknown(aspect, "Unobserved", "no proxy tells");
        return [Some(unknown(DEGRADED)), Some(unknown(FULL))];
    };
    [Some(degraded(view, report)), Some(full(view, report))]
}

/// Whether the backing store answers, if there is one.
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
            "no proxy tells",
        ));
    };
    let Some(failure) = &store.failure else {
        return Some(Verdict::so(
            STORE_REACHABLE,
            "StoreAnswers",
            format!("no request to {url} fails"),
        ));
    };
    // Each failure has a text of its own: the first one stays, or the status would never settle.
    let mut told = view
        .cache
        .status
        .iter()
        .flat_map(|status| &status.conditions);
    let first = told.find(|it| {
        it.type_ == STORE_REACHABLE
            && it.status == "False"
            && it.observed_generation == view.cache.metadata.generation
    });
    let message = first.map_or_else(|| format!("{url}: {failure}"), |it| it.message.clone());
    Some(Verdict::not(STORE_REACHABLE, "StoreFails", message))
}

fn degraded(view: &View<'_>, report: &CacheReport) -> Verdict {
    let spec = &view.cache.spec;
    let lost = report.nodes.iter().filter(|it| it.state == NodeState::Lost);
    let lost: Vec<&str> = lost.map(|node| &*node.name).collect();
    let (usable, width) = (usable_nodes(view, report), spec.code.width());
    // A small cache uses a narrower code on purpose.
    let needed = wanted_nodes(view.desired, Some(report)).min(width);
    let is_only_evacuating = report.evacuating_objects > 0 && damaged_objects(report) == 0;
    let has_no_margin = spec.code.parity > 0 && report.losses_survivable == 0;
    if report.objects > 0 && has_no_margin && !is_only_evacuating {
        let message = "the next node that is lost takes values with it: they are being repaired";
        return Verdict::so(DEGRADED, "Endangered", message);
    }
    // A proxy without members does not retry failed wakes, so their state may be long outdated.
    if !lost.is_empty() && report.nodes.iter().any(|node| node.member.is_some()) {
        let message = format!("lost: {}", lost.join(", "));
        return Verdict::so(DEGRADED, "NodesLost", message);
    }
    if usable < needed {
        let message = format!("{usable} nodes can be used, a large value takes {needed}");
        return Verdict::so(DEGRADED, "BelowWidth", message);
    }
    if damaged_objects(report) > 0 {
        let message = "values lack chunks: they are being repaired";
        return Verdict::so(DEGRADED, "ObjectsDegraded", message);
    }
    Verdict::not(DEGRADED, "AllWhole", "every value has all its chunks")
}

/// Returns how many memory nodes can take chunks, counting those that are on their way.
fn usable_nodes(view: &View<'_>, report: &CacheReport) -> usize {
    let mut nodes = view.observed.nodes(&view.desired.names);
    nodes.retain(|it| it.class.is_memory() && it.is_in_pool());
    let is_failing = |node: &&NodeSeen<'_>| {
        let cannot_wake = |it: &NodeStatus| {
            it.name == node.name && it.wake_failure.is_some() && it.member.is_none()
        };
        // The first wakes of a new node may come before its route.
        let is_new = node.age() < START_SECONDS;
        node.outage().is_some() || !is_new && report.nodes.iter().any(cannot_wake)
    };
    let coming = match view.problems {
        [] => wanted_nodes(view.desired, Some(report)),
        _ => 0,
    };
    nodes.len().max(coming) - nodes.iter().filter(is_failing).count()
}

fn full(view: &View<'_>, report: &CacheReport) -> Verdict {
    // Nearer classes evict nothing: their cold values move on.
    let class = view.desired.classes().max().unwrap_or_default();
    let is_evicting = match report.last_eviction_seconds {
        Some(seconds) => seconds < FULL_SECONDS,
        None => report.wanted_nodes.is_none() && is_nearly_filled(view, report, class),
    };
    if !is_evicting {
        return Verdict::not(FULL, "Fits", "no values are being evicted for lack of room");
    }
    let max = view.desired.pool(NodeClass::Memory).nodes;
    let has_spare_nodes = report.wanted_nodes.is_some_and(|wanted| wanted < max);
    let advice = match class {
        _ if view.observed.lacks_room() => {
            "more nodes cannot start, see the condition Stalled".into()
        }
        NodeClass::Memory if has_spare_nodes => {
            "more nodes were not ready in time; raise spec.nodes.min if that happens again".into()
        }
        NodeClass::Memory => "raise spec.nodes.max to keep more".into(),
        class => format!("raise max of the class {class} to keep more"),
    };
    let message = format!("values were evicted for lack of room in the last 10 minutes: {advice}");
    Verdict::so(FULL, "Evicting", message)
}

/// Estimates from the fill level whether a proxy of 0.1.0 evicts.
fn is_nearly_filled(view: &View<'_>, report: &CacheReport, class: NodeClass) -> bool {
    let on_class = report.nodes.iter().filter(|it| it.class == class);
    let used = match class {
        NodeClass::Memory => report.used_bytes,
        _ => on_class.map(|it| it.used).sum(),
    };
    let mut conditions = view.cache.status.iter().flat_map(|it| &it.conditions);
    let was_full = conditions.any(|it| it.type_ == FULL && it.status == "True");
    let bound = if was_full { FULL_AT.1 } else { FULL_AT.0 };
    used.saturating_mul(100) >= view.desired.most_bytes(class).saturating_mul(bound)
}
