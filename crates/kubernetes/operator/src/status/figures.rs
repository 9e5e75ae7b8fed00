//! Computes the statistics in the status, which are rounded and written at most every 30 seconds.
//!
//! Every write is sent to all watchers of caches, so frequent writes would load the API server.

use std::collections::BTreeSet;

use infinicache_wire::{
    NodeClass,
    cache_report::{CacheReport, TransferReport},
};
use k8s_openapi::jiff::Timestamp;

use super::{conditions::seconds, view::View};
use crate::{
    kept,
    plan::hibernation::Sleep,
    preload,
    quantity::rounded_size as size,
    resource::status::{CacheFigures, CacheStatus, ClassStatus, NodeCounts},
};

/// The minimum interval between writes that only change statistics, in seconds.
const MIN_UPDATE_SECONDS: i64 = 30;

/// The most transfers that the status lists. The status page has all.
const MAX_TRANSFERS: usize = 16;

pub(super) fn figures(view: &View<'_>) -> CacheFigures {
    let now = Some(seconds(view.observed.at).to_string());
    let others = other_classes(view);
    let memory = capacity(view, NodeClass::Memory);
    let capacities = others.iter().map(|class| capacity(view, *class));
    let unknown = CacheFigures {
        capacity: Some(size(memory)),
        total_capacity: Some(size(capacities.fold(memory, u64::saturating_add))),
        classes: others
            .iter()
            .map(|class| class_status(view, *class))
            .collect(),
        preload: preload::progress(view.cache, view.observed),
        ..CacheFigures::default()
    };
    let has_store = view.cache.spec.store.is_some();
    if view.sleep == Sleep::Asleep {
        // All values are parked, as the leader last reported them.
        let last = view.cache.status.as_ref().filter(|_| has_store);
        return CacheFigures {
            used: Some(size(0)),
            total_used: Some(size(0)),
            objects: last.map_or(Some(0), |it| it.figures.objects),
            parked_objects: last.and_then(|it| it.figures.objects),
            parked: last.and_then(|it| it.figures.parked.clone()),
            figures_at: now,
            ..unknown
        };
    }
    let Some(report) = view.observed.leader() else {
        // The nodes still hold what is never evicted.
        let last = view.cache.status.as_ref().map(|status| &status.figures);
        return CacheFigures {
            unflushed: last.and_then(|figures| figures.unflushed.clone()),
            kept: last.and_then(|figures| figures.kept.clone()),
            ..unknown
        };
    };
    let hosts = report.hosts.as_ref();
    let kept = kept::size_in(report);
    // The leader counts chunks as present until their node has gone.
    let nodes = view.observed.nodes(&view.desired.names);
    let leaving = nodes.iter().filter(|node| node.is_leaving()).count();
    let survivable = (report.losses_survivable as usize).saturating_sub(leaving);
    // Proxies of 0.1.0 report parked values without their bytes.
    let has_parked_bytes = report.parked_bytes > 0 || report.parked_objects == 0;
    let used_by_others = others.iter().map(|class| used(report, *class));
    CacheFigures {
        used: Some(size(report.used_bytes)),
        total_used: Some(size(
            used_by_others.fold(report.used_bytes, u64::saturating_add),
        )),
        pinnable: report.pinnable_bytes.map(size),
        objects: Some(rounded(report.objects)),
        parked_objects: has_store.then(|| rounded(report.parked_objects)),
        parked: (has_store && has_parked_bytes).then(|| size(report.parked_bytes)),
        unflushed: report
            .write_back
            .iter()
            .map(|it| it.bytes)
            .reduce(u64::saturating_add)
            .map(size),
        kept: (kept.chunk_bytes > 0).then(|| size(kept.bytes)),
        degraded_objects: Some(rounded(damaged_objects(report))),
        losses_survivable: i32::try_from(survivable).ok(),
        host_losses_survivable: hosts.map(|it| it.losses_survivable.into()),
        hosts: hosts.map(|it| it.count.into()),
        code: hosts.map(|it| it.code.clone()),
        hit_ratio: hit_ratio(report),
        transfers: report
            .transfers
            .iter()
            .take(MAX_TRANSFERS)
            .map(transfer)
            .collect(),
        figures_at: now,
        ..unknown
    }
}

fn transfer(report: &TransferReport) -> String {
    let total = report.done_bytes.saturating_add(report.left_bytes);
    let pace = report.time_left().map_or("no progress".into(), |left| {
        format!(
            "{}/s, {}s left",
            size(report.bytes_per_second),
            left.as_secs()
        )
    });
    format!(
        "{}: {} of {}, {pace}",
        report.name,
        size(report.done_bytes),
        size(total)
    )
}

/// Returns how many values are missing chunks, excluding those that only await evacuation.
pub(super) fn damaged_objects(report: &CacheReport) -> u64 {
    report
        .degraded_objects
        .saturating_sub(report.evacuating_objects)
}

/// Counts the nodes of a class.
pub(super) fn nodes(view: &View<'_>, class: NodeClass) -> NodeCounts {
    let mut counts = NodeCounts::default();
    let nodes = view.observed.nodes(&view.desired.names);
    for node in nodes.iter().filter(|node| node.class == class) {
        counts.defined += i32::from(node.is_in_pool());
        counts.draining += i32::from(!node.is_in_pool() || node.is_leaving());
        counts.awake += i32::from(node.is_awake());
        counts.pending += i32::from(node.is_pending());
    }
    counts
}

/// Returns the classes other than memory, including those that are being removed.
fn other_classes(view: &View<'_>) -> BTreeSet<NodeClass> {
    let existing = view.observed.nodes(&view.desired.names);
    let classes = existing
        .iter()
        .map(|it| it.class)
        .chain(view.desired.classes());
    classes.filter(|it| !it.is_memory()).collect()
}

fn class_status(view: &View<'_>, class: NodeClass) -> ClassStatus {
    let report = view.observed.leader();
    ClassStatus {
        name: class.to_string(),
        nodes: nodes(view, class),
        capacity: Some(size(capacity(view, class))),
        used: report.map(|report| size(used(report, class))),
    }
}

/// Returns the capacity of `class` in bytes: what the leader knows of its nodes, and the spec's size for the rest.
fn capacity(view: &View<'_>, class: NodeClass) -> u64 {
    let nodes = view
        .observed
        .leader()
        .into_iter()
        .flat_map(|report| &report.nodes);
    // Proxies before 0.6.0 report 0 for a node that has never run.
    let known =
        nodes.filter(|node| node.class == class && (node.member.is_some() || node.capacity > 0));
    let pool = view.desired.pool(class);
    let unknown = pool.nodes.saturating_sub(known.clone().count());
    let configured = pool.capacity().0.saturating_mul(unknown as u64);
    known
        .map(|node| node.capacity)
        .fold(configured, u64::saturating_add)
}

fn used(report: &CacheReport, class: NodeClass) -> u64 {
    let nodes = report.nodes.iter().filter(|node| node.class == class);
    nodes.map(|node| node.used).fold(0, u64::saturating_add)
}

fn unstamped(figures: &CacheFigures) -> CacheFigures {
    CacheFigures {
        figures_at: None,
        ..figures.clone()
    }
}

/// Returns `status` with its new statistics, keeping the previous timestamp if they are unchanged.
pub(super) fn current(mut status: CacheStatus, before: &CacheStatus) -> CacheStatus {
    if unstamped(&status.figures) == unstamped(&before.figures) {
        status.figures = before.figures.clone();
    }
    status
}

/// Returns the status to write, which is `before` if only statistics changed and it is too early.
pub(super) fn throttled(
    mut status: CacheStatus,
    before: &CacheStatus,
    now: Timestamp,
) -> CacheStatus {
    let reported_at = before.figures.figures_at.as_deref();
    let reported_at = reported_at.and_then(|text| text.parse::<Timestamp>().ok());
    let is_recent = reported_at
        .is_some_and(|reported_at| now.as_second() - reported_at.as_second() < MIN_UPDATE_SECONDS);
    let is_same = unstamped(&status.figures) == unstamped(&before.figures);
    let figures = std::mem::replace(&mut status.figures, before.figures.clone());
    // Statistics of a leader that is gone are stale, so they are cleared immediately.
    let is_known = figures.figures_at.is_some() || before.figures.figures_at.is_none();
    // Without a leader, only the status says that the nodes must be kept awake.
    let starts_keeping = figures.kept.is_some() && before.figures.kept.is_none();
    if status == *before && is_known && !starts_keeping && (is_recent || is_same) {
        return status;
    }
    if !is_same {
        status.figures = figures;
    }
    status
}

/// Rounds `count` down to two significant digits.
fn rounded(count: u64) -> i64 {
    let mut scale = 1;
    while count / scale >= 100 {
        scale *= 10;
    }
    i64::try_from(count / scale * scale).unwrap_or(i64::MAX)
}

fn hit_ratio(report: &CacheReport) -> Option<String> {
    let (hits, reads) = report.hit_ratio();
    let hundredths = (u128::from(hits) * 100).checked_div(reads.into())?;
    Some(format!("{}.{:02}", hundredths / 100, hundredths % 100))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_are_rounded() {
        assert_eq!(size(0), "0");
        assert_eq!(size(900), "900");
        assert_eq!(size(8_800_000_000), "8.1Gi");
        assert_eq!(size(1 << 30), "1Gi");
        assert_eq!(size(130 << 20), "130Mi");
        assert_eq!([7, 99, 123, 41_234].map(rounded), [7, 99, 120, 41_000]);
    }

    #[test]
    fn statistics_updates_are_throttled() {
        let figures = |used: &str, at: i64| CacheFigures {
            used: Some(used.into()),
            figures_at: Some(Timestamp::from_second(at).unwrap().to_string()),
            ..CacheFigures::default()
        };
        let status = |used, at| CacheStatus {
            figures: figures(used, at),
            ..CacheStatus::default()
        };
        let before = status("1Gi", 1000);
        let at = |used, at| {
            throttled(
                status(used, at),
                &before,
                Timestamp::from_second(at).unwrap(),
            )
        };
        assert_eq!(at("2Gi", 1010), before);
        assert_eq!(at("1Gi", 1100), before, "nothing changed");
        assert_eq!(at("2Gi", 1030), status("2Gi", 1030));
        let mut other = status("2Gi", 1010);
        other.version = Some("1".into());
        let now = Timestamp::from_second(1010).unwrap();
        assert_eq!(throttled(other.clone(), &before, now), other);
    }
}
