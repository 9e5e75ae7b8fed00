//! Determines how much a cache must keep, and whether a person has given it up.

use infinicache_wire::cache_report::{CacheReport, KeptSize};
use kube::ResourceExt;

use crate::{
    desired::Desired,
    names::{ALLOW_DATA_LOSS, FINALIZER},
    observed::Observed,
    plan::content::{holds_nothing, is_unused},
    resource::Cache,
};

/// Returns the size of what the leader never evicts.
pub(crate) fn size_in(report: &CacheReport) -> KeptSize {
    report.kept_size.unwrap_or_else(|| {
        // Leaders up to 0.3.0 report no size of the chunks.
        let backlog: u64 = report.write_back.iter().map(|backlog| backlog.bytes).sum();
        let bytes = report.kept.map_or(0, |kept| kept.used_bytes) + backlog;
        KeptSize {
            bytes,
            chunk_bytes: bytes,
            largest_chunk_bytes: 0,
        }
    })
}

/// Returns whether the nodes hold anything that is never evicted, or may do so while no leader reports.
pub(crate) fn may_hold_data(desired: &Desired<'_>, observed: &Observed) -> bool {
    if let Some(report) = observed.leader() {
        return size_in(report).chunk_bytes > 0 || report.has_backlog();
    }
    is_expected(desired.cache) && !holds_nothing(desired, observed) && !is_unused(desired, observed)
}

/// Returns whether the status reports data that is never evicted, or the spec allows for it.
pub(crate) fn is_expected(cache: &Cache) -> bool {
    let was_reported = cache.status.iter().any(|it| it.figures.kept.is_some());
    // The status is up to 30 s old. The finalizer outlasts the removal of a bucket from the spec.
    was_reported
        || cache.finalizers().iter().any(|name| name == FINALIZER)
        || cache.spec.has_evict_never()
        || cache.spec.preload.iter().flatten().any(|entry| entry.pin)
}

/// Returns whether a person has accepted that the current spec may lose data.
pub(super) fn is_loss_allowed(cache: &Cache) -> bool {
    let value = cache.annotations().get(ALLOW_DATA_LOSS);
    value.is_some_and(|value| value.trim().parse().ok() == cache.metadata.generation)
}

/// Returns the last sentence of each message about a change that waits.
pub(super) fn how_to_force(cache: &Cache) -> String {
    let generation = cache.metadata.generation.unwrap_or_default();
    format!(
        "To continue and accept the loss, annotate the Cache with {ALLOW_DATA_LOSS}={generation}"
    )
}
