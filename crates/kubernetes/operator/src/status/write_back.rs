//! Computes the `WriteBack` condition.

use infinicache_wire::write_back::{BacklogReport, ThroughReason, UNNAMED_LOSS};

use super::{conditions::Verdict, view::View};

/// The condition type that reports whether writes are acknowledged from memory and reach the origins.
pub const WRITE_BACK: &str = "WriteBack";

/// The reason for acknowledged objects that were lost before their upload.
pub const UNFLUSHED_LOST: &str = "UnflushedLost";

/// The reason for acknowledged objects that have less protection than their bucket promises.
pub(super) const UNFLUSHED_ENDANGERED: &str = "UnflushedEndangered";

/// The reason for writes that are safe, but wait for the origin.
pub const WRITES_GO_THROUGH: &str = "WritesGoThrough";

/// The advice for writes that would not survive a host.
const ADD_HOSTS: &str = "run nodes on more hosts, or set writeBack.survive to Nodes";

/// Describes the first backlog with endangered writes. It omits their number, which keeps changing.
pub(super) fn endangered(backlogs: &[BacklogReport]) -> Option<String> {
    backlogs.iter().find_map(|backlog| {
        Some(format!(
            "unflushed writes to {} lack {} for their promised protection",
            backlog.bucket,
            backlog.endangered_reason.as_ref()?
        ))
    })
}

pub(super) fn write_back(view: &View<'_>) -> Option<Verdict> {
    let leader = view.observed.leader();
    let backlogs = leader.map_or(&[][..], |it| &it.write_back);
    if backlogs.is_empty() {
        let unknown = Verdict::unknown(
            WRITE_BACK,
            "Unobserved",
            "no leader reports on the backlog; nodes that may hold one are kept awake",
        );
        return view.cache.spec.writes_back().then_some(unknown);
    }
    let lost: u64 = backlogs.iter().map(|it| it.lost_objects).sum();
    if lost > 0 {
        let names: Vec<_> = backlogs.iter().flat_map(|it| &it.lost).collect();
        let message = format!(
            "later writes are held until the lost ones are given up: see \
             `infinicache flush BUCKET --list`; objects lost before their upload: {lost}, including {names:?}"
        );
        return Some(Verdict::no(WRITE_BACK, UNFLUSHED_LOST, message));
    }
    if let Some(backlog) = backlogs.iter().find(|backlog| backlog.has_unnamed_loss) {
        let message = format!("{}: {UNNAMED_LOSS}", backlog.bucket);
        return Some(Verdict::no(WRITE_BACK, UNFLUSHED_LOST, message));
    }
    let failing = backlogs.iter().find_map(|it| {
        let message = format!("{} cannot be flushed: {}", it.bucket, it.failure.as_ref()?);
        Some(Verdict::no(WRITE_BACK, "FlushFails", message))
    });
    let endangered =
        endangered(backlogs).map(|message| Verdict::no(WRITE_BACK, UNFLUSHED_ENDANGERED, message));
    let lacks_hosts = backlogs
        .iter()
        .find(|backlog| backlog.lacks_hosts)
        .map(|backlog| {
            let message = format!(
                "writes to {} wait for the origin: {ADD_HOSTS}",
                backlog.bucket
            );
            Verdict::no(WRITE_BACK, WRITES_GO_THROUGH, message)
        });
    let through = backlogs.iter().find_map(|it| {
        let reason = it.through_reason.as_deref();
        let reason = reason.filter(|it| *it != ThroughReason::Requested.as_str())?;
        let mut message = format!(
            "in the last hour, writes to {} waited for the origin; reason: {reason}",
            it.bucket
        );
        if reason == ThroughReason::Hosts.as_str() {
            message = format!("{message}; {ADD_HOSTS}");
        }
        Some(Verdict::no(WRITE_BACK, WRITES_GO_THROUGH, message))
    });
    let working = Verdict::yes(
        WRITE_BACK,
        "WritingBack",
        "writes are acknowledged from memory",
    );
    Some(
        failing
            .or(endangered)
            .or(lacks_hosts)
            .or(through)
            .unwrap_or(working),
    )
}
