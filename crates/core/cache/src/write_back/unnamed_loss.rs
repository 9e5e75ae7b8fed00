//! Remembers that unflushed writes may have been lost together with their names.
//!
//! The nodes cannot record their own loss, so each leader leaves a [`BacklogMark`] at the witness. Until an
//! administrator acknowledges the loss, no flush succeeds. Other requests are not affected.

use std::sync::atomic::Ordering::Relaxed;

use infinicache_platform::witness::BacklogMark;
use tracing::error;

use crate::{cache::Cache, hosts::counts::HostCounts, metadata::backlog::Backlog};

/// Examines a takeover in which `absent` members did not respond.
pub(crate) fn detect(cache: &Cache, absent: usize) {
    let record = cache.nodes().leader_record();
    let inherited = record.and_then(|record| record.take_inherited_mark());
    for backlog in cache.metadata().backlogs.all() {
        let is_lost = match inherited.unwrap_or(BacklogMark::Open) {
            BacklogMark::Empty => false,
            BacklogMark::Open => may_have_held_all_copies(cache, &backlog, absent),
            BacklogMark::Lost => true,
        };
        if is_lost {
            report(&backlog);
        }
    }
    cache.update_backlog_mark();
}

/// An entry has twice the usual copies, and they are on several hosts if its bucket requires that.
fn may_have_held_all_copies(cache: &Cache, backlog: &Backlog, absent: usize) -> bool {
    let members = cache.nodes().members().all();
    let hosts = HostCounts::from_iter(members.iter().map(|member| member.host()));
    let largest_host = members.iter().map(|member| hosts.on(member.host())).max();
    // The hosts of absent members are unknown, but nodes are spread evenly.
    let is_one_host = absent <= largest_host.unwrap_or(0) + 1;
    let survives_host = backlog
        .options
        .is_some_and(|options| options.must_survive_host);
    absent >= 2 * (cache.settings().code.parity() + 1) && !(survives_host && is_one_host)
}

fn report(backlog: &Backlog) {
    if !backlog.has_unnamed_loss.swap(true, Relaxed) {
        error!(
            event = "write_back_unnamed_loss",
            bucket = backlog.bucket,
            "unflushed writes may have been lost with their nodes; flush fails until it is run with --skip-lost"
        );
    }
}

impl Cache {
    /// Sets what this leader's next record at the witness says about the backlogs. Call this after recovery.
    pub fn update_backlog_mark(&self) {
        let Some(record) = self.nodes().leader_record() else {
            return;
        };
        // The witness may have been unreachable during the takeover.
        let inherited = record.take_inherited_mark();
        let mut mark = BacklogMark::Empty;
        for backlog in self.metadata().backlogs.all() {
            if inherited == Some(BacklogMark::Lost) {
                report(&backlog);
            }
            if backlog.has_unnamed_loss.load(Relaxed) {
                mark = BacklogMark::Lost;
            } else if backlog.queue().entries().any(|entry| !entry.is_finished()) {
                mark = mark.max(BacklogMark::Open);
            }
        }
        record.set_mark(mark);
    }
}
