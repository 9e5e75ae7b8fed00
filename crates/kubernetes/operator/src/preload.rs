//! Matches the entries of `spec.preload` with the leader's progress, for the plan and the status.

use infinicache_wire::cache_report::PreloadReport;

use crate::{
    observed::Observed,
    quantity::rounded_size,
    resource::{
        Cache,
        preload::{Preload, PreloadState, PreloadStatus},
    },
};

/// Returns the progress of each entry. Without a leader, it is that of the previous status.
pub(crate) fn progress(cache: &Cache, observed: &Observed) -> Vec<PreloadStatus> {
    let known: Vec<PreloadStatus> = match (observed.leader(), &cache.status) {
        (Some(report), _) => report.preload.iter().map(status).collect(),
        (None, Some(before)) => before.figures.preload.clone(),
        (None, None) => Vec::new(),
    };
    let progress = |entry: &Preload| {
        let found = known
            .iter()
            .find(|it| it.source == entry.source && it.pin == entry.pin);
        found.cloned().unwrap_or_else(|| PreloadStatus {
            source: entry.source.clone(),
            pin: entry.pin,
            ..PreloadStatus::default()
        })
    };
    cache.spec.preload.iter().flatten().map(progress).collect()
}

/// Returns whether an entry has neither been loaded nor failed, and so needs the cache to be awake.
pub(crate) fn is_unfinished(cache: &Cache, observed: &Observed) -> bool {
    let mut entries = progress(cache, observed).into_iter();
    entries.any(|it| matches!(it.state, PreloadState::Pending | PreloadState::Loading))
}

fn status(report: &PreloadReport) -> PreloadStatus {
    PreloadStatus {
        source: report.source.clone(),
        pin: report.pinned,
        state: match report.failure {
            _ if report.complete => PreloadState::Loaded,
            Some(_) => PreloadState::Failed,
            None => PreloadState::Loading,
        },
        size: Some(rounded_size(report.total_bytes)),
        loaded: Some(rounded_size(report.loaded_bytes)),
        message: report.failure.clone(),
    }
}
