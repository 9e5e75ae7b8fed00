//! Decides when a member that has handed over its chunks may exit.
//!
//! A member that exits while it is in the view counts against the quorum like one that has failed.
//! One more failure could then leave the next leader without a quorum. So every ping asks the node to
//! stay, until a view without it is committed.
//!
//! If too few stay to hold a backlog, the witness must first know that there is none. The last members
//! are not removed from the view: a leader of release 0.5.0 that met an empty view would trust it without
//! asking any later member.

use std::sync::Arc;

use infinicache_host::fail_point;

use super::ping::Pings;
use crate::{
    leadership::{leader_record::LeaderRecord, prepare_phase::PreparePhase},
    member::Member,
    members::Members,
    membership::Membership,
};

/// The component that releases drained members.
#[derive(Debug)]
pub(crate) struct Exits {
    pub(crate) members: Arc<Members>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) prepare: Arc<PreparePhase>,
    pub(crate) pings: Arc<Pings>,
    pub(crate) record: Option<Arc<LeaderRecord>>,
}

impl Exits {
    /// Removes the members that are ready to exit from the view, and releases those that the pool no
    /// longer needs. Call this periodically.
    pub(crate) fn check(&self) {
        // During recovery it is not known yet which chunks they hold.
        if self.prepare.is_recovering() {
            return;
        }
        let members = self.members.all();
        let mut leaving = Vec::new();
        let mut does_any_stay = false;
        for member in &members {
            if !self.membership.may_be_member(member.id) {
                if member.is_draining() && member.memory.is_empty() {
                    self.release(member);
                }
            } else if member.is_ready_to_exit() {
                leaving.push(member);
            } else {
                does_any_stay = true;
            }
        }
        if leaving.is_empty() {
            return;
        }
        if self.owes_empty_mark() {
            // This makes the record's task write it now.
            self.membership.notify_waiters();
        } else if does_any_stay {
            let leaving = Vec::from_iter(leaving.iter().map(|member| member.id));
            self.membership.remove_drained(&leaving);
        } else {
            for member in leaving {
                self.release(member);
            }
        }
    }

    fn owes_empty_mark(&self) -> bool {
        let record = self.record.as_ref();
        record.is_some_and(|record| record.owes_empty_mark())
            && !fail_point("last_members_wait_for_mark")
    }

    fn release(&self, member: &Member) {
        // If this ping is lost, the periodic ones say the same.
        if member.release() {
            self.pings.ping(member.node, member.id);
        }
    }
}
