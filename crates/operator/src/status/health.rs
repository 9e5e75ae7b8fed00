//! Whether values are whole, and have room.

use infinicache_wire::{
    NodeClass,
    cache_report::CacheReport,
    control::{NodeState, NodeStatus},
};

use super::{conditions::Verdict, view::View};
use crate::plan::hibernation::Sleep;

const DEGRADED: &str = "Degraded";
const FULL: &str = "Full";

/// The condition of a cache that has a backing store.
pub const STORE_REACHABLE: &str = "StoreReachable";

/// Percent of what all nodes could hold at which a cache is full, and below which it is not any more:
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
    let may_serve = |node: &&NodeStatus| node.wake_failure.is_none() || node.member.is_some();
    let usable = report
        .nodes
        .iter()
        .filter(|it| it.class.is_memory())
        .filter(may_serve)
        .count();
    let width = spec.code.width();
    if report.objects > 0 && spec.code.parity > 0 && report.losses_survivable == 0 {
        let message = "the next node that is lost takes values with it: they are being repaired";
        return Verdict::so(DEGRADED, "Endangered", message);
    }
    if !lost.is_empty() {
        let message = format!("lost: {}", lost.join(", "));
        return Verdict::so(DEGRADED, "NodesLost", message);
    }
    if usable < width {
        let message = format!("{usable} nodes can be used, a large value takes {width}");
        return Verdict::so(DEGRADED, "BelowWidth", message);
    }
    if report.degraded_objects > 0 {
        let message = "values lack chunks, or are about to: they are being repaired";
        return Verdict::so(DEGRADED, "ObjectsDegraded", message);
    }
    Verdict::not(DEGRADED, "AllWhole", "every value has all its chunks")
}

fn full(view: &View<'_>, report: &CacheReport) -> Verdict {
    // Nearer classes evict nothing: their cold values move on.
    let last = view
        .desired
        .pool(view.desired.classes().max().unwrap_or_default());
    let most = last.capacity().0.saturating_mul(last.nodes as u64);
    let on_last = report.nodes.iter().filter(|it| it.class == last.class);
    let (used, field) = match last.class {
        NodeClass::Memory => (report.used_bytes, "spec.nodes.max".into()),
        class => (
            on_last.map(|it| it.used).sum(),
            format!("max of the class {class}"),
        ),
    };
    let told = view.cache.status.as_ref().map(|status| &status.conditions);
    let was_full = told
        .and_then(|told| told.iter().find(|it| it.type_ == FULL))
        .is_some_and(|it| it.status == "True");
    let bound = if was_full { FULL_AT.1 } else { FULL_AT.0 };
    if used * 100 >= most.saturating_mul(bound) {
        Verdict::so(
            FULL,
            "Evicting",
            format!("values that are not used go for new ones: raise {field} to keep more"),
        )
    } else {
        Verdict::not(FULL, "Fits", "there is room")
    }
}
