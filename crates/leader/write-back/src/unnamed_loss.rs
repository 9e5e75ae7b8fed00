//! Remembers that unflushed writes may have been lost together with their names.
//!
//! The nodes cannot record their own loss, so each leader leaves a [`BacklogMark`] at the witness. Until an
//! administrator acknowledges the loss, no flush succeeds. Other requests are not affected.

use std::sync::atomic::Ordering::Relaxed;

use infinicache_membership::recovered_state::RecoveredObject;
use infinicache_objects::HostCounts;
use infinicache_platform::witness::BacklogMark;
use infinicache_wire::MemberId;
use tracing::error;

use crate::{backlog::Backlog, write_back::WriteBack};

/// An entry has twice the usual copies, and they are on several hosts if its bucket requires that.
fn may_have_held_all_copies(cache: &WriteBack, backlog: &Backlog, absent: usize) -> bool {
    let members = cache.shared.nodes.members().all();
    let hosts = HostCounts::from_iter(members.iter().map(|member| member.host()));
    let largest_host = members.iter().map(|member| hosts.on(member.host())).max();
    // The hosts of absent members are unknown, but nodes are spread evenly.
    let is_one_host = absent <= largest_host.unwrap_or(0) + 1;
    let survives_host = backlog
        .options
        .is_some_and(|options| options.must_survive_host);
    absent >= 2 * (cache.objects.settings().code.parity() + 1) && !(survives_host && is_one_host)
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

impl WriteBack {
    /// Sets what this leader's next record at the witness says about the backlogs. Call this after recovery.
    pub fn update_backlog_mark(&self) {
        let Some(record) = self.shared.nodes.leader_record() else {
            return;
        };
        // The witness may have been unreachable during the takeover.
        let inherited = record.take_inherited_mark();
        let mut mark = BacklogMark::Empty;
        for backlog in self.shared.backlogs.all() {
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

    /// Learns the names of the writes among the `remains` that a leader has found but cannot trust, so that they are reported.
    pub fn recover_lost(&self, remains: &[RecoveredObject<MemberId>]) {
        self.shared.backlogs.rebuild(remains);
    }

    /// Records that this leader has discarded the contents of the nodes. A flush that began earlier then fails.
    pub fn set_restarted_empty(&self) {
        self.shared.has_restarted_empty.store(true, Relaxed);
    }

    /// Examines a takeover in which `absent` members did not respond.
    pub fn detect_unnamed_loss(&self, absent: usize) {
        let record = self.shared.nodes.leader_record();
        let inherited = record.and_then(|record| record.take_inherited_mark());
        for backlog in self.shared.backlogs.all() {
            let is_lost = match inherited.unwrap_or(BacklogMark::Open) {
                BacklogMark::Empty => false,
                BacklogMark::Open => may_have_held_all_copies(self, &backlog, absent),
                BacklogMark::Lost => true,
            };
            if is_lost {
                report(&backlog);
            }
        }
        self.update_backlog_mark();
    }
}
