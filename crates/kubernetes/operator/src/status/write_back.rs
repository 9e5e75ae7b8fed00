//! Computes the `WriteBack` condition.

use infinicache_wire::write_back::ThroughReason;

use super::{conditions::Verdict, view::View};

/// The condition type that reports whether writes are acknowledged from memory and reach the origins.
pub const WRITE_BACK: &str = "WriteBack";

/// The reason for acknowledged objects that were lost before their upload.
pub const UNFLUSHED_LOST: &str = "UnflushedLost";

pub(super) fn write_back(view: &View<'_>) -> Option<Verdict> {
    let leader = view.observed.leader();
    let backlogs = leader.map_or(&[][..], |it| &it.write_back);
    if backlogs.is_empty() {
        let unknown = Verdict::unknown(WRITE_BACK, "Unobserved", "no leader reports a backlog");
        return view.cache.spec.writes_back().then_some(unknown);
    }
    let lost: u64 = backlogs.iter().map(|it| it.lost_objects).sum();
    if lost > 0 {
        let names: Vec<_> = backlogs.iter().flat_map(|it| &it.lost).collect();
        let message = format!(
            "later writes are held until `infinicache flush BUCKET` runs with --skip-lost or \
             --discard-held; objects lost before their upload: {lost}, including {names:?}"
        );
        return Some(Verdict::no(WRITE_BACK, UNFLUSHED_LOST, message));
    }
    let failing = backlogs.iter().find_map(|it| {
        let message = format!("{} cannot be flushed: {}", it.bucket, it.failure.as_ref()?);
        Some(Verdict::no(WRITE_BACK, "FlushFails", message))
    });
    let through = backlogs.iter().find_map(|it| {
        let reason = it.through_reason.as_deref();
        let reason = reason.filter(|it| *it != ThroughReason::Requested.as_str())?;
        let mut message = format!(
            "in the last hour, writes to {} waited for the origin; reason: {reason}",
            it.bucket
        );
        if reason == ThroughReason::Hosts.as_str() {
            message += "; see the condition SurvivesHostFailure, or set writeBack.survive to Nodes";
        }
        Some(Verdict::no(WRITE_BACK, "WritesGoThrough", message))
    });
    let working = Verdict::yes(
        WRITE_BACK,
        "WritingBack",
        "writes are acknowledged from memory",
    );
    Some(failing.or(through).unwrap_or(working))
}
