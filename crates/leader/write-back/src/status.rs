//! Tells writers whether they have to wait, and operators what a backlog contains.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use infinicache_host::fail_point;
use infinicache_wire::{
    Version,
    cache_report::TransferReport,
    write_back::{BacklogReply, BacklogReport, Pending},
};
use prometheus_client::registry::Registry;

use crate::{
    backlog::{
        Backlog,
        queue::{Entry, Queue, State},
    },
    bound::bound,
    write_back::WriteBack,
};

/// The maximum number of lost objects that a reply or report names.
const MAX_NAMES: usize = 20;

/// A request about a stored key or prefix in a bucket.
pub(crate) struct Inquiry<'a> {
    pub(crate) cache: &'a WriteBack,
    pub(crate) backlog: &'a Backlog,
    pub(crate) key: &'a [u8],
}

impl Inquiry<'_> {
    /// Returns whether a write to the origin would follow all entries `before` a version.
    pub(crate) fn bypass(&self, before: Version) -> BacklogReply {
        let queue = self.backlog.queue();
        let count = queue
            .entries()
            .take_while(|it| it.key.version < before)
            .count();
        if count == 0 && !queue.is_in_doubt(self.key) || fail_point("bypass_waits_for_backlog") {
            return BacklogReply::Ready;
        }
        self.pending(&queue, before, count)
    }

    /// Returns whether the entries `before` a version whose keys have this prefix are flushed.
    pub(crate) fn flush(&self, before: Version) -> BacklogReply {
        let queue = self.backlog.queue();
        let is_awaited = |it: &Entry| {
            it.key.version < before && it.key.owner.starts_with(self.key) || it.is_gap()
        };
        let last = queue.entries().rposition(is_awaited);
        match last {
            Some(last) => self.pending(&queue, before, last + 1),
            None if self.backlog.has_unnamed_loss.load(Relaxed) => BacklogReply::UnnamedLoss,
            None => BacklogReply::Ready,
        }
    }

    /// Describes a wait for the first `count` entries.
    pub(crate) fn pending(&self, queue: &Queue, before: Version, count: usize) -> BacklogReply {
        let entries = || {
            queue
                .entries()
                .take(count)
                .filter(|entry| entry.state != State::Abandoned)
        };
        BacklogReply::Pending(Pending {
            before,
            // Zero would tell a writer that waiting frees no room.
            objects: entries().count().max(count.min(1)) as u64,
            bytes: entries()
                .map(|it| it.key.size.saturating_sub(it.sent_bytes))
                .sum(),
            progress: self.backlog.progress.load(Relaxed),
            wait_ms: self
                .backlog
                .options
                .unwrap_or_default()
                .flush_wait
                .as_millis() as u64,
            failure: queue.failure(),
            lost: entries()
                .filter(is_lost)
                .take(MAX_NAMES)
                .map(|it| it.key.name())
                .collect(),
        })
    }
}

fn is_lost(entry: &&Entry) -> bool {
    entry.state == State::Lost
}

impl WriteBack {
    /// Returns the state of each backlog.
    pub fn backlog_reports(&self) -> Vec<BacklogReport> {
        self.shared
            .backlogs
            .all()
            .iter()
            .map(|it| self.backlog_report(it))
            .collect()
    }

    fn backlog_report(&self, backlog: &Backlog) -> BacklogReport {
        let limit_bytes = bound(self, backlog).bytes;
        let queue = backlog.queue();
        let oldest = queue.entries().find(|it| !it.is_gap());
        let age_ms = oldest.map(|it| {
            self.objects
                .now_ms()
                .saturating_sub(it.key.version.counter / 1000)
        });
        let lost = || queue.entries().filter(is_lost);
        let after_loss = queue.entries().skip_while(|it| !is_lost(it));
        BacklogReport {
            objects: queue.entries().len() as u64,
            bytes: queue.bytes(),
            limit_bytes,
            age_seconds: age_ms.unwrap_or(0) / 1000,
            failure: queue.failure(),
            lost_objects: lost().count() as u64,
            lost: lost().take(MAX_NAMES).map(|it| it.key.name()).collect(),
            held_objects: after_loss.filter(|it| it.state == State::Unflushed).count() as u64,
            has_unnamed_loss: backlog.has_unnamed_loss.load(Relaxed),
            ..self.shared.metrics.counters(&backlog.bucket)
        }
    }

    /// Returns the bytes that each flush has sent since this leader took over, and those that are left.
    pub fn flush_progress(&self) -> Vec<TransferReport> {
        let progress = |backlog: Arc<Backlog>| {
            let queue = backlog.queue();
            let sent: u64 = queue.window().map(|entry| entry.sent_bytes).sum();
            TransferReport {
                name: format!("flush {}", backlog.bucket),
                done_bytes: self.shared.metrics.counters(&backlog.bucket).flushed_bytes + sent,
                left_bytes: queue.bytes().saturating_sub(sent),
                bytes_per_second: 0,
            }
        };
        self.shared
            .backlogs
            .all()
            .into_iter()
            .map(progress)
            .collect()
    }

    /// Adds the metrics of the backlogs to `registry`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.shared.metrics.register(registry);
    }

    /// Updates the gauges among those metrics.
    pub fn refresh_metrics(&self) {
        for report in self.backlog_reports() {
            self.shared.metrics.refresh(&report);
        }
    }

    /// Returns the age of the oldest unflushed write, if there is one.
    pub(crate) fn backlog_age(&self) -> Option<Duration> {
        let reports = self
            .backlog_reports()
            .into_iter()
            .filter(|it| it.objects > 0);
        reports.map(|it| Duration::from_secs(it.age_seconds)).max()
    }
}
