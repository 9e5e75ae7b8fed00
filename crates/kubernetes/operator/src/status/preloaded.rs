//! Computes the `Preloaded` condition.

use super::{conditions::Verdict, view::View};
use crate::{plan::hibernation::Sleep, preload::progress, resource::preload::PreloadState};

/// The condition type that reports whether the content of `spec.preload` has been loaded.
pub const PRELOADED: &str = "Preloaded";

/// The reason for an entry whose last attempt failed.
pub const PRELOAD_FAILED: &str = "PreloadFailed";

/// Returns the condition, if the spec declares content.
pub(super) fn preloaded(view: &View<'_>) -> Option<Verdict> {
    view.cache.spec.preload.as_ref()?;
    let entries = progress(view.cache, view.observed);
    let in_state = |state| entries.iter().filter(move |it| it.state == state);
    let loaded = in_state(PreloadState::Loaded).count();
    let counts = format!("{loaded} of {} entries are loaded", entries.len());
    Some(
        if let Some(failed) = in_state(PreloadState::Failed).next() {
            let error = failed.message.as_deref().unwrap_or_default();
            Verdict::no(
                PRELOADED,
                PRELOAD_FAILED,
                format!("{}: {error}", failed.source),
            )
        } else if loaded < entries.len() {
            Verdict::no(PRELOADED, "Preloading", counts)
        } else if view.sleep == Sleep::Asleep {
            // A rollout that waited here would never send the request that wakes the cache.
            Verdict::yes(
                PRELOADED,
                "Hibernated",
                "the content is loaded again when the cache wakes",
            )
        } else if view.observed.leader().is_none() {
            Verdict::unknown(PRELOADED, "Unobserved", "no report from a leader")
        } else {
            Verdict::yes(PRELOADED, "Loaded", counts)
        },
    )
}
