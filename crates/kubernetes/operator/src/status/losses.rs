//! Adds up lost values across leaders, and reports recent losses in a condition.
//!
//! A leader counts from zero. The totals are kept in the status, so they survive the operator too.

use infinicache_wire::cache_report::ClosedReason;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::{
    conditions::{Verdict, seconds},
    view::View,
};
use crate::resource::status::{CountedTerm, Losses};

/// The condition type that reports recent data loss.
pub const DATA_LOST: &str = "DataLost";

/// The reason for values that lost more chunks than parity can repair.
pub const OBJECTS_LOST: &str = "ObjectsLost";

/// The reason for a leader that could not recover the data.
pub const RESTARTED_EMPTY: &str = "RestartedEmpty";

/// The annotation that acknowledges all losses so far whenever its value changes.
pub const LOSSES_SEEN: &str = "infinicache.io/losses-seen";

/// How long the condition reports a loss, in seconds.
const REPORTED_SECONDS: i64 = 24 * 3600;

/// Returns the losses in the status plus those that the leader has reported since.
pub(super) fn losses(view: &View<'_>) -> Option<Losses> {
    let before = view.cache.status.as_ref().and_then(|it| it.losses.clone());
    let mut losses = before.clone().unwrap_or_default();
    let seen = view.cache.annotations().get(LOSSES_SEEN);
    if seen.is_some() && seen != losses.acknowledged.as_ref() {
        losses.acknowledged = seen.cloned();
        (losses.last_loss_at, losses.last_empty_restart_at) = (None, None);
    }
    count(view, &mut losses);
    (before.is_some() || losses != Losses::default()).then_some(losses)
}

fn count(view: &View<'_>, losses: &mut Losses) {
    let observed = view.observed;
    let (Some(report), Some(pod)) = (&observed.report, &observed.reporting) else {
        return;
    };
    // A proxy without a quorum may have been deposed, and its term may already be counted.
    if !matches!(report.closed, None | Some(ClosedReason::NoNode)) {
        return;
    }
    let unflushed: u64 = report
        .write_back
        .iter()
        .map(|backlog| backlog.lost_objects)
        .sum();
    let mut term = CountedTerm {
        leader: format!("{pod}/{}", report.epoch),
        // 0.2.0 proxies count lost writes only in their backlogs.
        objects: i64::try_from(report.lost_objects.max(unflushed)).unwrap_or(i64::MAX),
        restarted_empty: report.restarted_empty,
        unflushed: i64::try_from(unflushed).unwrap_or(i64::MAX),
    };
    let last = losses.term.take().unwrap_or_default();
    // 0.1.0 proxies report no epoch, so only a lower count reveals a new term in the same pod.
    let is_same_term =
        last.leader == term.leader && (report.epoch > 0 || last.objects <= term.objects);
    let counted = if is_same_term {
        term.objects = term.objects.max(last.objects);
        last
    } else if last.unflushed > 0
        && term.objects == 0
        && !term.restarted_empty
        && report.has_backlog()
    {
        // The new leader may have yet to find those writes.
        losses.term = Some(last);
        return;
    } else {
        CountedTerm {
            objects: last.unflushed.min(term.unflushed),
            ..CountedTerm::default()
        }
    };
    let now = Some(seconds(observed.at).to_string());
    if term.objects > counted.objects {
        losses.objects = losses
            .objects
            .saturating_add(term.objects - counted.objects);
        losses.last_loss_at.clone_from(&now);
    }
    // A new cache that opens without some of its nodes had nothing to lose.
    if term.restarted_empty && !counted.restarted_empty && observed.has_served {
        losses.empty_restarts += 1;
        losses.last_empty_restart_at = now;
    }
    losses.term = (term.objects > 0 || term.restarted_empty).then_some(term);
}

/// Returns the `DataLost` condition if there is a recent, unacknowledged loss.
pub(super) fn verdict(losses: &Losses, now: Timestamp) -> Option<Verdict> {
    let is_recent = |time: &&String| {
        let time = time.parse::<Timestamp>();
        time.is_ok_and(|time| now.as_second() - time.as_second() < REPORTED_SECONDS)
    };
    let total = losses.objects;
    if let Some(time) = losses.last_empty_restart_at.as_ref().filter(is_recent) {
        let message = format!(
            "the cache restarted empty at {time}: the leader reached too few nodes to recover their \
             values; counted as lost so far: {total}"
        );
        return Some(Verdict::yes(DATA_LOST, RESTARTED_EMPTY, message));
    }
    let time = losses.last_loss_at.as_ref().filter(is_recent)?;
    let message = format!("values were lost, most recently at {time}; total so far: {total}");
    Some(Verdict::yes(DATA_LOST, OBJECTS_LOST, message))
}
